"""Sending one batch of transfers until each has an outcome."""

from contextlib import suppress
from typing import Final

from ewallet_client._batches import JSON_TRANSFERS_MAX, Batch, json_batches
from ewallet_client._retries import Backoff
from ewallet_client._transport import Transport, Write
from ewallet_client.errors import WalletError
from ewallet_client.types import FieldProblem, TransferOutcome

_RATE_LIMIT_WAITS_MAX: Final = 10
"""Waits for the rate limit that don't count towards a batch's deadline. Each transfer counts as a
request, so one batch can make the next one wait for minutes although the wallet is healthy."""

_AMOUNT_NOT_POSITIVE: Final[FieldProblem] = {
    "field": "amount_minor",
    "code": "amount_not_positive",
    "detail": "must be above zero",
}


async def transfer_batch(
    transport: Transport, batch: Batch, coordination: str | None
) -> list[TransferOutcome]:
    """Return the outcomes of a batch, retrying its pending transfers until the deadline.

    Only the first request can raise. After it money may have moved, so a failed retry must not
    hide the outcomes that are known; its transfers stay pending.
    """
    backoff = Backoff(transport.timeout_s, extensions=_RATE_LIMIT_WAITS_MAX)
    outcomes = await _send(transport, batch, coordination, backoff)
    with suppress(WalletError):
        while backoff.remaining_s:
            pending = [index for index, each in enumerate(outcomes) if each["status"] == "pending"]
            if not pending:
                break
            await backoff.wait()
            if transport.is_closed:
                return outcomes
            retried = await _send(transport, batch.take(pending), coordination, backoff)
            for index, outcome in zip(pending, retried, strict=True):
                outcomes[index] = outcome
    with suppress(WalletError):
        await _add_field_errors(transport, batch, outcomes)
    return outcomes


async def _send(
    transport: Transport, batch: Batch, coordination: str | None, backoff: Backoff | None = None
) -> list[TransferOutcome]:
    request = Write("POST", "/wallet/transfers", batch.encode(), batch.content_type, coordination)
    outcomes: list[TransferOutcome] = await transport.write(request, batch.parse, backoff)
    return outcomes


async def _add_field_errors(
    transport: Transport, batch: Batch, outcomes: list[TransferOutcome]
) -> None:
    """Say which fields of a table's invalid rows are wrong, which only a JSON response does.

    The rows are sent again without their amounts, so the wallet validates them but can't pay them.
    One request explains the first few thousand.
    """
    invalid = [
        index
        for index, each in enumerate(outcomes)
        if each.get("code") == "invalid_request" and "errors" not in each
    ][:JSON_TRANSFERS_MAX]
    if not invalid:
        return
    rows = batch.take(invalid).rows()
    (probe,) = json_batches({**row, "amount": None, "amount_minor": None} for row in rows)
    for index, row, checked in zip(invalid, rows, await _send(transport, probe, None), strict=True):
        errors = [error for error in checked.get("errors", ()) if error["field"] != "amount"]
        if (row.get("amount_minor", 1) or 0) <= 0:
            errors.append(_AMOUNT_NOT_POSITIVE.copy())
        if errors:
            outcomes[index]["errors"] = errors
