"""Checks searches for payments against a naive filter over the books.

A search must find every match that had its outcome before the search began, and may find those that
got one meanwhile. In an idle wallet, that determines the result.
"""

import asyncio
from dataclasses import dataclass
from random import Random
from typing import Final

from msgspec.structs import replace

from contracts.coordination import Coordination
from contracts.identifiers import IdempotencyKey
from contracts.memos import memo_of, metadata_of, reference_of
from contracts.messages.queries import Rank, TransferResponse, TransfersQuery
from contracts.rejections import Rejection
from proxy.gateway.gateway import Gateway
from proxy.problems import Problem
from simulation.audit.auditor import Auditor
from simulation.audit.books import InvariantError, check

_TRIES_MAX: Final = 10
_PAUSE_S: Final = 2.0


@dataclass(frozen=True, order=True)
class _Payment:
    """A transfer or a transaction that has an outcome."""

    rank: Rank
    key: IdempotencyKey
    memos: tuple[str, ...]
    """The memo of each transfer."""
    reason: Rejection | None

    def matches(self, query: TransfersQuery) -> bool:
        at_ms, metadata = self.rank.at_ms, metadata_of(self.memos[0])
        return (
            query.transaction_id in {"", self.key[1]}
            and query.is_rejected in {None, self.reason is not None}
            and (query.from_ms or at_ms) <= at_ms <= (query.until_ms or at_ms)
            and reference_of(query.memo) in {"", *map(reference_of, self.memos)}
            and all(metadata.get(key) == value for key, value in metadata_of(query.memo).items())
        )


class Searches:
    """Sends random searches through a proxy. Raises InvariantError on a wrong result."""

    def __init__(self, auditor: Auditor, rng: Random) -> None:
        self._auditor = auditor
        self._rng = rng

    async def search(self, gateway: Gateway) -> None:
        """Check one search. No reader may be available while processes restart."""
        for _ in range(_TRIES_MAX):
            if await self.try_search(gateway):
                return
            await asyncio.sleep(_PAUSE_S)
        raise InvariantError("no reader responded to a search")

    async def try_search(self, gateway: Gateway) -> bool:
        """Check all pages of one search. Return whether readers responded."""
        payments = self._payments()
        if not payments:
            return True
        query = self._query(payments)
        required = {each for each in payments if each.matches(query)}
        query = replace(query, limit=max(1, (len(required) + 1) // self._rng.choice((1, 2, 3))))
        try:
            found = await _all_pages(gateway, query)
        except Problem:
            return False
        expected = [
            each
            for each in self._payments()
            if each in required or (each in found and each.matches(query))
        ]
        expected.sort(reverse=True)
        check(found == expected, f"{query} found {found}, not {expected}")
        return True

    def _query(self, payments: list[_Payment]) -> TransfersQuery:
        """Return a search for some terms of one payment, and now and then for another's pairs."""
        rng = self._rng
        one, other, third = rng.choices(payments, k=3)
        labelled = [each for each in payments if any(each.memos)]
        if labelled and rng.random() < 0.8:
            one = rng.choice(labelled)
        pairs = [*metadata_of((other if rng.random() < 0.15 else one).memos[0]).items()]
        pairs = rng.sample(pairs, min(len(pairs), rng.choice((0, 1, 1, 2, len(pairs)))))
        reference = reference_of(rng.choice(one.memos)) if rng.random() < 0.4 else ""
        memo = memo_of(reference, dict(pairs))
        times = one.rank.at_ms, other.rank.at_ms, third.rank.at_ms
        return TransfersQuery(
            limit=1,
            from_ms=min(times) + rng.randrange(2) if rng.random() < 0.3 else None,
            until_ms=max(times) - rng.randrange(2) if rng.random() < 0.3 else None,
            transaction_id=one.key[1] if rng.random() < (0.1 if memo else 0.7) else "",
            memo=memo,
            is_rejected=rng.choice((None, None, None, True, False)),
        )

    def _payments(self) -> list[_Payment]:
        books, payments = self._auditor.books, []
        for key, transfer in books.transfers.items():
            if ending := transfer.ending:
                partition = books.partition_at(key[0], ending.at_ms)
                rank = Rank(ending.at_ms, partition, ending.sequence)
                if transfer.coordination is Coordination.CHOREOGRAPHY:
                    rank = Rank(transfer.started_at_ms, partition, transfer.started_sequence)
                payments.append(_Payment(rank, key, (transfer.content[5],), ending.reason))
        for key, transaction in books.transactions.items():
            if ending := transaction.ending:
                rank = Rank(ending.at_ms, transaction.driver, ending.sequence)
                memos = tuple(each.memo for each in transaction.command.transfers)
                payments.append(_Payment(rank, key, memos, ending.reason))
        return payments


async def _all_pages(gateway: Gateway, query: TransfersQuery) -> list[_Payment]:
    found: list[_Payment] = []
    while True:
        page, before = await gateway.transfers(query)
        check(len(page) <= query.limit, f"{query} returned a page of {len(page)}")
        found += map(_payment_of, page)
        if before is None:
            return found
        check(query.before is None or before < query.before, f"{query} continues at {before}")
        # A search that waited for a reader may find far more than its limit was chosen for.
        query = replace(query, before=before, limit=max(query.limit, len(found) // 3))


def _payment_of(record: TransferResponse) -> _Payment:
    memos = [each.memo for each in record.transaction.transfers] if record.transaction else []
    key = record.from_account_id, record.transaction_id
    return _Payment(record.rank, key, tuple(memos or [record.memo]), record.rejection)
