"""Opening any number of accounts in batches, each until its accounts have outcomes."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any

from ewallet_client._batch_sender import RATE_LIMIT_WAITS_MAX
from ewallet_client._batches import JsonBatch, json_batches
from ewallet_client._retries import Backoff
from ewallet_client._transport import Transport, Write, unknown_outcome
from ewallet_client.errors import RejectedError, WalletError
from ewallet_client.types import AccountOutcome

NewAccounts = Iterable[Mapping[str, object]]


def account_batches(accounts: NewAccounts) -> Iterator[JsonBatch]:
    """Yield the batches for a series of dicts, which is consumed lazily."""
    return json_batches(iter(accounts))


async def open_batch(transport: Transport, batch: JsonBatch, earlier: int) -> list[AccountOutcome]:
    """Return the outcomes of a batch, retrying its pending accounts until the deadline.

    Only the first request can raise, so that a failed retry hides no outcome that is known.
    `earlier` counts the accounts that the call has already sent.
    """
    backoff = Backoff(transport.timeout_s, extensions=RATE_LIMIT_WAITS_MAX)
    try:
        outcomes = await _send(transport, batch, backoff)
    except RejectedError as error:
        if earlier:  # RejectedError would claim that the call opened nothing
            raise unknown_outcome(f" after {earlier:,} accounts were sent", error) from error
        raise
    with suppress(WalletError):
        while pending := [at for at, each in enumerate(outcomes) if each["status"] == "pending"]:
            await backoff.wait()
            if transport.is_closed or not backoff.remaining_s:
                break
            retried = await _send(transport, batch.take(pending), backoff)
            for index, outcome in zip(pending, retried, strict=True):
                outcomes[index] = outcome
    return outcomes


async def _send(transport: Transport, batch: JsonBatch, backoff: Backoff) -> list[Any]:
    request = Write("POST", "/wallet/accounts", batch.encode())
    outcomes: list[Any] = await transport.write(request, batch.parse, backoff)
    return outcomes
