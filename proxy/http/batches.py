"""Batch requests: parse transfers from JSON or Arrow, and respond with an outcome for each."""

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import Final, NamedTuple, TypeVar

import numpy as np
import orjson

from contracts.coordination import Coordination
from contracts.limits import ARROW_BYTES_MAX, BODY_BYTES_MAX, JSON_BATCH_BYTES_MAX, WAIT_MS_DEFAULT
from contracts.messages.commands import Caller
from contracts.money import CurrencyLookup
from proxy.access.quota import Quota
from proxy.http.app import App, Request
from proxy.http.bodies import is_declared, read_body
from proxy.http.submission import preferences_of
from proxy.http.whole_response import ARROW, JSON, JSON_LINES, WholeResponse, json_response
from proxy.problems import (
    BODY_TOO_LARGE,
    TOO_MANY_REQUESTS,
    UNSUPPORTED_MEDIA_TYPE,
    Problem,
)
from proxy.requests.columns import Transfers, columns_of
from proxy.requests.json_batch import parse_transfers, split_items, transaction_id_in
from proxy.requests.schemas import parse_transfer
from proxy.responses.outcomes import (
    INVALID,
    OutcomeColumns,
    TransferOutcome,
    outcomes_of,
    rejection_of,
)

_BODY_TIMEOUT_FACTOR: Final = 6
"""Multiplier of the body timeout for batches, which can be several megabytes."""

_YIELD_INTERVAL: Final = 256
"""Items that are parsed one by one before yielding to the event loop: about a millisecond."""

_REPLAYS_PER_REQUEST: Final = 100
"""Replays that count as one request against the rate limit. At full price, a client that resumes a
long file would spend its limit on the part that is already paid. They aren't free, because writers
and readers still handle each one."""

_NO_ARROW: Final = (
    "This wallet can't read Arrow streams, because pyarrow is not installed. Send JSON, or ask an"
    " operator to run `pip install pyarrow` with the pip of the wallet's own environment."
)
"""Goes to clients, so it names no path on the server."""


_Command = TypeVar("_Command")
_Outcome = TypeVar("_Outcome")


class _ParsedBatch(NamedTuple):
    """A parsed batch request."""

    size: int
    """Number of transfers, including invalid ones."""
    valid: Transfers
    response: Callable[[OutcomeColumns], WholeResponse]
    """Builds the response from the outcomes of the valid transfers."""


async def submit_batch(app: App, request: Request, coordination: Coordination) -> WholeResponse:
    """Submit a batch, and respond with an outcome for each transfer."""
    is_arrow = is_declared(request.http, ARROW)
    async with batch_slot(app, request.quota, is_arrow=is_arrow):
        batch = await (_read_arrow if is_arrow else _read_json)(app, request, coordination)
        wait_ms = preferences_of(request.http).wait_ms or WAIT_MS_DEFAULT
        result = await app.gateway.submit_all(batch.valid, wait_ms=wait_ms, timing=request.timing)
        charge(request.quota, batch.size, int(np.count_nonzero(result.replayed)))
        return batch.response(result)


@asynccontextmanager
async def batch_slot(app: App, quota: Quota, *, is_arrow: bool) -> AsyncIterator[None]:
    """Wait for a batch slot. Raise Problem if the caller has too many batches in flight.

    A request takes its slot before its body is read, which applies backpressure.
    """
    share = quota.arrow_batches if is_arrow else quota.json_batches
    if not share.try_acquire():
        raise Problem(
            TOO_MANY_REQUESTS,
            f"You have {share.limit} batches in flight on this server, which is the limit for one"
            " caller. Nothing was done. Retry when one of them has completed.",
        )
    try:
        async with app.arrow_batches if is_arrow else app.json_batches:
            yield
    finally:
        share.release()


def charge(quota: Quota, size: int, replays: int) -> None:
    """Charge the items of a batch to the caller's rate limit."""
    cost = size - replays + replays // _REPLAYS_PER_REQUEST
    quota.charge(cost - 1)  # the request itself has been counted


async def read_json_batch(app: App, request: Request) -> tuple[bytes, bool]:
    """Return the body, and whether it has one item per line. Raise Problem like `read_body`."""
    is_lines = is_declared(request.http, JSON_LINES)
    body = await read_body(
        request.http,
        timeout_s=_BODY_TIMEOUT_FACTOR * app.body_timeout_s,
        bytes_max=JSON_BATCH_BYTES_MAX,
        content_type=JSON_LINES if is_lines else JSON,
    )
    return body, is_lines


def json_outcomes(outcomes: Sequence[Mapping[str, object]], *, is_lines: bool) -> WholeResponse:
    """Return the response to a JSON batch, in the format of the request."""
    if not is_lines:
        return json_response(200, outcomes)
    lines = [orjson.dumps(outcome, option=orjson.OPT_APPEND_NEWLINE) for outcome in outcomes]
    return WholeResponse(200, JSON_LINES, b"".join(lines))


async def _read_json(app: App, request: Request, coordination: Coordination) -> _ParsedBatch:
    body, is_lines = await read_json_batch(app, request)
    caller = request.identity.caller

    async def parse(lookup: CurrencyLookup) -> tuple[Transfers, dict[int, TransferOutcome]]:
        transfers = parse_transfers(body, coordination, caller, lookup, is_lines=is_lines)
        if transfers is not None:
            return transfers, {}
        valid, rejected = await parse_each(
            split_items(body, is_lines=is_lines),
            lambda item: parse_transfer(item, coordination, caller, lookup),
            lambda item, problem: rejection_of(transaction_id_in(item), problem),
        )
        amounts_minor = [transfer.amount_minor for transfer in valid]
        return columns_of(valid, amounts_minor, coordination, caller), rejected

    transfers, rejected = await app.gateway.assets.parse_async(parse)
    transaction_ids = [*map(bytes.decode, transfers.transaction_ids.tolist())]

    def respond(result: OutcomeColumns) -> WholeResponse:
        outcomes = in_order(outcomes_of(transaction_ids, result), rejected)
        return json_outcomes(outcomes, is_lines=is_lines)

    return _ParsedBatch(len(transfers) + len(rejected), transfers, respond)


async def _read_arrow(app: App, request: Request, coordination: Coordination) -> _ParsedBatch:
    body = await read_body(
        request.http,
        timeout_s=_BODY_TIMEOUT_FACTOR * app.body_timeout_s,
        bytes_max=ARROW_BYTES_MAX,
        content_type=ARROW,
    )
    # Use a thread, because pyarrow releases the GIL for most of its work.
    caller = request.identity.caller
    return await app.gateway.assets.parse_async(
        lambda lookup: asyncio.to_thread(_parse_arrow, body, coordination, caller, lookup)
    )


def _parse_arrow(
    body: bytes, coordination: Coordination, caller: Caller | None, lookup: CurrencyLookup
) -> _ParsedBatch:
    try:
        # pyarrow is optional, and takes a quarter of a second to import.
        from proxy.requests.arrow import read_transfers  # noqa: PLC0415
        from proxy.responses.arrow import write_outcomes  # noqa: PLC0415
    except ModuleNotFoundError:
        raise Problem(UNSUPPORTED_MEDIA_TYPE, _NO_ARROW) from None
    batch = read_transfers(body, coordination, caller, lookup)

    def respond(result: OutcomeColumns) -> WholeResponse:
        size = len(batch.is_valid)
        all_results = OutcomeColumns(np.full(size, INVALID, np.uint8), np.zeros(size, np.bool_))
        all_results.codes[batch.is_valid], all_results.replayed[batch.is_valid] = result
        return WholeResponse(200, ARROW, write_outcomes(batch.transaction_ids, all_results))

    return _ParsedBatch(len(batch.is_valid), batch.valid, respond)


async def parse_each(
    items: Sequence[bytes],
    parse: Callable[[bytes], _Command],
    reject: Callable[[bytes, Problem], _Outcome],
) -> tuple[list[_Command], dict[int, _Outcome]]:
    """Parse items one by one, yielding to the event loop periodically.

    Return the commands of the valid items, and the rejections of the others by index.
    """
    commands: list[_Command] = []
    rejected: dict[int, _Outcome] = {}
    for index, item in enumerate(items):
        if len(item) > BODY_BYTES_MAX:
            rejected[index] = reject(item, Problem(BODY_TOO_LARGE))
        else:
            try:
                commands.append(parse(item))
            except Problem as problem:
                rejected[index] = reject(item, problem)
        if index in rejected or not index % _YIELD_INTERVAL:
            await asyncio.sleep(0)  # also after each invalid item, as validation is slow
    return commands, rejected


def in_order(outcomes: list[_Outcome], rejected: Mapping[int, _Outcome]) -> list[_Outcome]:
    """Merge the outcomes of the valid items with the rejections, in request order."""
    if not rejected:
        return outcomes
    others = iter(outcomes)
    count = len(outcomes) + len(rejected)
    return [rejected.get(index) or next(others) for index in range(count)]
