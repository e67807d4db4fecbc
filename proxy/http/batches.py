"""Lists of transfers: read them from JSON or Arrow, and answer with an outcome for each."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Final, NamedTuple

import numpy as np
import orjson

from contracts.coordination import Coordination
from contracts.limits import ARROW_BYTES_MAX, BODY_BYTES_MAX, JSON_BATCH_BYTES_MAX, WAIT_MS_DEFAULT
from contracts.messages.commands import Caller, Transfer
from proxy.http.app import App, Request
from proxy.http.bodies import is_declared, read_body
from proxy.http.responses import ARROW, JSON, JSON_LINES, WholeResponse, json_response
from proxy.http.submission import preferences_of
from proxy.problems import (
    BODY_TOO_LARGE,
    TOO_MANY_REQUESTS,
    UNSUPPORTED_MEDIA_TYPE,
    Problem,
)
from proxy.requests.columns import Transfers, columns_of
from proxy.requests.json_batch import parse_transfers, split_transfers, transaction_id_in
from proxy.requests.schemas import parse_transfer
from proxy.responses.outcomes import (
    INVALID,
    BatchResult,
    TransferOutcome,
    outcomes_of,
    rejection_of,
)

_BODY_TIMEOUTS: Final = 6
"""A body of some megabytes may take this many times as long as a small one."""

_PARSED_AT_ONCE: Final = 256
"""Transfers that are parsed one by one without letting other requests go on: about a
millisecond."""

_REPLAYS_PER_REQUEST: Final = 100
"""Replays that count as one request against the rate limit. At full price, a client that resumes a
long file would spend its limit on the part that is already paid. They aren't free, because writers
and readers still handle each one."""

_NO_ARROW: Final = (
    "This wallet can't read Arrow streams, because pyarrow is not installed. An operator can add it"
    " with: pip install pyarrow. Or send JSON."
)


class _Given(NamedTuple):
    """The transfers of a request."""

    size: int
    """How many there are."""
    valid: Transfers
    response: Callable[[BatchResult], WholeResponse]
    """Makes the answer from the outcomes of the valid ones."""


async def submit_batch(app: App, request: Request, coordination: Coordination) -> WholeResponse:
    """Submit the transfers of a request, and answer with an outcome for each.

    If there are many requests, it waits for its turn before its body is read.
    """
    quota = request.quota
    is_arrow = is_declared(request.http, ARROW)
    share = quota.arrow_batches if is_arrow else quota.json_batches
    if not share.try_acquire():
        raise Problem(
            TOO_MANY_REQUESTS,
            f"You have {share.limit} batches in flight on this server, which is the limit for one"
            " caller. Nothing was done. Retry when one of them has completed.",
        )
    try:
        async with app.arrow_batches if is_arrow else app.json_batches:
            given = await (_read_arrow if is_arrow else _read_json)(app, request, coordination)
            wait_ms = preferences_of(request.http).wait_ms or WAIT_MS_DEFAULT
            result = await app.gateway.submit_all(given.valid, wait_ms=wait_ms)
            replays = int(np.count_nonzero(result.replayed))
            cost = given.size - replays + replays // _REPLAYS_PER_REQUEST
            quota.charge(cost - 1)  # the request itself has been counted
            return given.response(result)
    finally:
        share.release()


async def _read_json(app: App, request: Request, coordination: Coordination) -> _Given:
    is_lines = is_declared(request.http, JSON_LINES)
    body = await read_body(
        request.http,
        timeout_s=_BODY_TIMEOUTS * app.body_timeout_s,
        bytes_max=JSON_BATCH_BYTES_MAX,
        content_type=JSON_LINES if is_lines else JSON,
    )
    caller, rejected = request.identity.caller, dict[int, TransferOutcome]()
    transfers = parse_transfers(body, coordination, caller, is_lines=is_lines)
    if transfers is None:
        items = split_transfers(body, is_lines=is_lines)
        transfers, rejected = await _parse_each(items, coordination, caller)
    transaction_ids = [*map(bytes.decode, transfers.transaction_ids.tolist())]

    def respond(result: BatchResult) -> WholeResponse:
        outcomes = _in_order(outcomes_of(transaction_ids, result), rejected)
        if not is_lines:
            return json_response(200, outcomes)
        lines = [orjson.dumps(each, option=orjson.OPT_APPEND_NEWLINE) for each in outcomes]
        return WholeResponse(200, JSON_LINES, b"".join(lines))

    return _Given(len(transfers) + len(rejected), transfers, respond)


async def _read_arrow(app: App, request: Request, coordination: Coordination) -> _Given:
    body = await read_body(
        request.http,
        timeout_s=_BODY_TIMEOUTS * app.body_timeout_s,
        bytes_max=ARROW_BYTES_MAX,
        content_type=ARROW,
    )
    # A thread, because pyarrow does most of its work without the interpreter's lock.
    return await asyncio.to_thread(_parse_arrow, body, coordination, request.identity.caller)


def _parse_arrow(body: bytes, coordination: Coordination, caller: Caller | None) -> _Given:
    try:
        # pyarrow is optional, and takes a quarter of a second to import.
        from proxy.requests.arrow import read_transfers  # noqa: PLC0415
        from proxy.responses.arrow import write_outcomes  # noqa: PLC0415
    except ModuleNotFoundError:
        raise Problem(UNSUPPORTED_MEDIA_TYPE, _NO_ARROW) from None
    given = read_transfers(body, coordination, caller)

    def respond(result: BatchResult) -> WholeResponse:
        size = len(given.is_valid)
        every = BatchResult(np.full(size, INVALID, np.uint8), np.zeros(size, np.bool_))
        every.codes[given.is_valid], every.replayed[given.is_valid] = result
        return WholeResponse(200, ARROW, write_outcomes(given.transaction_ids, every))

    return _Given(len(given.is_valid), given.valid, respond)


async def _parse_each(
    items: Sequence[bytes], coordination: Coordination, caller: Caller | None
) -> tuple[Transfers, dict[int, TransferOutcome]]:
    """Parse transfers one by one, and let other requests go on meanwhile.

    Return the valid ones, and rejections of the others by their places.
    """
    valid, rejected = list[Transfer](), dict[int, TransferOutcome]()
    for place, item in enumerate(items):
        try:
            valid.append(_parse(item, coordination, caller))
        except Problem as problem:
            rejected[place] = rejection_of(transaction_id_in(item), problem)
        if place in rejected or not place % _PARSED_AT_ONCE:
            await asyncio.sleep(0)  # also after each one with errors, because finding them is slow
    amounts_minor = [transfer.amount_minor for transfer in valid]
    return columns_of(valid, amounts_minor, coordination, caller), rejected


def _parse(item: bytes, coordination: Coordination, caller: Caller | None) -> Transfer:
    if len(item) > BODY_BYTES_MAX:
        raise Problem(BODY_TOO_LARGE)
    return parse_transfer(item, coordination, caller)


def _in_order(
    outcomes: list[TransferOutcome], rejected: Mapping[int, TransferOutcome]
) -> list[TransferOutcome]:
    """Return the outcomes of valid transfers, with those of rejected ones at their places."""
    if not rejected:
        return outcomes
    others = iter(outcomes)
    count = len(outcomes) + len(rejected)
    return [rejected.get(place) or next(others) for place in range(count)]
