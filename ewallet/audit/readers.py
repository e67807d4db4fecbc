"""Compares verified books with the accounts that a running wallet's readers serve.

Readers are asked for their state at the sequences of the cut, so later transfers don't matter.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Final

from contracts.limits import PAGE_ENTRIES_MAX, SEQUENCE_WAIT_MS
from contracts.messages.queries import (
    AccountsQuery,
    AccountsResponse,
    decode_response,
    encode_query,
)
from contracts.partitions import partition_title
from contracts.subjects import query_subject
from ewallet.audit.books import Account, Books
from ewallet.audit.findings import Finding
from ewallet.audit.verifier import Verification
from ewallet.backup.history import Progress, no_progress
from infra.broker.port import Broker, NoResponseError
from infra.runtime.process import FatalError

_REQUEST_S: Final = SEQUENCE_WAIT_MS / 1_000 + 1
_RETRY_S: Final = 0.2
_TIMEOUT_S: Final = 60.0


async def compare_with_readers(
    broker: Broker, verified: Verification, progress: Progress = no_progress
) -> list[Finding]:
    """Return the first difference in each partition. Raise FatalError if no reader responds."""
    findings, done = [], 0
    total = sum(len(books.numbers) for books in verified.books)
    for books in verified.books:
        sequence, expected = verified.tips[books.partition].sequence, books.accounts()
        served = _served(broker, books, sequence)
        while (pair := (await anext(served, None), next(expected, None))) != (None, None):
            if pair[0] != pair[1]:
                findings.append(Finding(books.partition, sequence, "reader", _difference(*pair)))
                break
            done += 1
            progress(done / total)
    return findings


def _difference(served: Account | None, expected: Account | None) -> str:
    if served and expected and served.account_id == expected.account_id:
        differences = ", ".join(
            f"{field} {theirs!r} instead of {ours!r}"
            for field, theirs, ours in zip(Account._fields, served, expected, strict=True)
            if theirs != ours
        )
        return f"a reader serves {served.account_id} with {differences}"
    first = min(each for each in (served, expected) if each)
    if first is served:
        return f"a reader serves {first.account_id}, which the journal never opened"
    return f"a reader does not list {first.account_id}"


async def _served(broker: Broker, books: Books, sequence: int) -> AsyncIterator[Account]:
    """Yield a partition's accounts as readers have them at a sequence, ordered by id."""
    after = ""
    while True:
        query = AccountsQuery(
            PAGE_ENTRIES_MAX,
            after,
            min_sequence=sequence,
            consistency="stale",
            at_sequence=sequence,
        )
        page = await _page(broker, books.partition, query)
        for account_id, each in page.accounts.items():
            amounts = each.posted_minor, each.held_minor, each.overdraft_limit_minor
            yield Account(account_id, each.currency, *amounts, each.owner, each.status)
            after = account_id
        if len(page.accounts) < PAGE_ENTRIES_MAX:
            return


async def _page(broker: Broker, partition: int, query: AccountsQuery) -> AccountsResponse:
    """Send a query until a reader has caught up and responds."""
    subject, data = query_subject(partition), encode_query(query)
    with suppress(TimeoutError):
        async with asyncio.timeout(_TIMEOUT_S):
            while True:
                with suppress(NoResponseError):
                    response = await broker.request(subject, data, timeout_s=_REQUEST_S)
                    if isinstance(page := decode_response(response), AccountsResponse):
                        return page
                await asyncio.sleep(_RETRY_S)
    raise FatalError(
        f"{partition_title(partition)}: no reader served sequence {query.at_sequence} within"
        f" {_TIMEOUT_S:g} s. Check `ewallet status`, or take a backup and verify that."
    )
