"""A consumer of the event feed, which keeps its cursor through faults and splits."""

import asyncio
from collections import Counter
from random import Random
from typing import Final

from contracts.messages.events import AccountOpened, TransactionCompleted, TransferCompleted
from proxy.problems import HISTORY_REPLACED, Problem
from proxy.requests.feed_cursor import FeedCursor
from proxy.responses.events import PartitionRecord
from simulation.audit.books import Books, check
from simulation.cases import FEED_CROSSED_SPLIT
from simulation.world import World

_PAGES: Final = (7, 40, 200)
_TRIES_MAX: Final = 30
_PAUSE_S: Final = 2.0


class FeedConsumer:
    """Checks that the feed has each opening and each completed payment once, and in order."""

    def __init__(self, world: World, books: Books, rng: Random) -> None:
        self._world = world
        self._books = books
        self._rng = rng
        self._cursor: FeedCursor | None = None
        self._sequences = Counter[int]()
        self._newest_ms = 0
        self._seen = Counter[tuple[str, ...]]()

    async def read(self) -> bool:
        """Read one page if a proxy can. Return whether that was the last."""
        proxy = self._rng.choice(self._world.routed_proxies)
        if not proxy.is_alive or proxy.gateway is None:
            return False
        cursor = self._cursor or proxy.gateway.feed.start()
        try:
            page = await proxy.gateway.feed.page(cursor, limit=self._rng.choice(_PAGES), wait_ms=0)
        except Problem as problem:
            check(problem.kind is not HISTORY_REPLACED, f"the feed has lost {cursor}")
            return False
        has_crossed = len(page.cursor.positions) > len(cursor.positions)
        self._world.cases[FEED_CROSSED_SPLIT] += has_crossed and self._cursor is not None
        self._cursor = page.cursor
        for each in page.records:
            self._take(each)
        return not page.has_more

    async def follow(self) -> None:
        """Read a page now and then, until cancelled."""
        while True:
            await asyncio.sleep(2 * self._rng.random())
            await self.read()

    async def finish(self) -> None:
        """Read the rest in an idle wallet, and compare all of it with the books."""
        books, tries = self._books, 0
        while True:
            before = self._cursor
            if await self.read():
                break
            if self._cursor is before:
                check((tries := tries + 1) < _TRIES_MAX, "the feed is not available")
                await asyncio.sleep(_PAUSE_S)
        payments = books.transfers | books.transactions
        expected = Counter[tuple[str, ...]]((each,) for each in books.accounts)
        expected.update(
            key for key, each in payments.items() if each.ending and not each.ending.reason
        )
        lacks, repeats = expected - self._seen, self._seen - expected
        check(not lacks and not repeats, f"the feed lacks {lacks}, and has too many of {repeats}")

    def _take(self, each: PartitionRecord) -> None:
        record, event = each.record, each.record.event
        check(record.sequence > self._sequences[each.partition], f"the feed went back to {each}")
        check(
            not any(
                record.at_ms < at_ms <= self._newest_ms for at_ms, _ in self._books.former_slots
            ),
            f"the feed passed a split before {each}",
        )
        self._sequences[each.partition] = record.sequence
        self._newest_ms = max(self._newest_ms, record.at_ms)
        if isinstance(event, AccountOpened):
            self._seen[event.account_id,] += 1
        elif isinstance(event, TransferCompleted | TransactionCompleted):
            self._seen[event.from_account_id, event.transaction_id] += 1
