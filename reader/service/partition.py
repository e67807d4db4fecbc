"""One partition of a reader: follows its journal, pushes results, and answers queries."""

import asyncio
import logging
from collections.abc import Callable
from functools import partial
from pathlib import Path

from msgspec import Struct

from contracts.identifiers import IdempotencyKey
from contracts.messages.changes import ChangeFrame
from contracts.messages.frames import DecidedBatch
from contracts.messages.status import ReaderPartition
from contracts.subjects import READER_QUEUE, journal_stream, query_all_subject, query_subject
from infra.broker.high_water_mark import HighWaterMark, HighWaterMarkFile
from infra.broker.port import Broker, Consumer, StoredMessage, SubjectSubscription
from infra.broker.verifier import ChainVerifier, Link
from infra.runtime.journal_check import check_journal, journal_end
from infra.runtime.outbox import Outbox
from infra.runtime.process import retry_until_success
from infra.runtime.waiting import PROGRESS_S, Progress, first_of, progress_bar
from reader.core.memtable import Memtable
from reader.core.projection import Projection
from reader.core.rows import Cursor
from reader.queries.dispatcher import QueryDispatcher
from reader.queries.history import History
from reader.queries.lookups import Lookups
from reader.service.changes import Changes
from reader.service.results import ResultSender
from reader.service.storing import Storing, opened

_log = logging.getLogger(__name__)


class Shared(Struct, frozen=True):
    """Connections and caches that all partitions of a reader share."""

    broker: Broker
    results: ResultSender
    changes: Outbox[int, ChangeFrame]
    payments: dict[IdempotencyKey, int]
    merging: asyncio.Lock
    """Held by the partition that merges files, because that keeps a disk busy."""
    lookups: Lookups
    due_events: int
    """New events after which a partition writes files."""


class Partition:
    """One partition of a reader, which continues from its last snapshot."""

    def __init__(
        self, number: int, folder: Path, shared: Shared, high_water_mark: HighWaterMarkFile
    ) -> None:
        """Use the files in a folder. This may take seconds."""
        self.number = number
        self._shared = shared
        self._high_water_mark = high_water_mark
        self._folder = folder
        memtable, (files, state) = Memtable(), opened(folder, number)
        self._past = History(memtable, files)
        self._projection = Projection(state, memtable, shared.payments)
        self.storing = Storing(
            number, self._projection, files, shared.merging, due_events=shared.due_events
        )
        self._changes = Changes(number, self._projection, shared.changes)
        self._projected = Progress(state.cursor.tip.sequence)
        """The newest sequence that is projected."""
        self._position = Progress(state.cursor.stream_sequence)
        """The stream sequence of the last frame read, whether it counted or not."""
        self._unchained = 0
        """Number of frames that were dropped because they do not continue the chain."""
        self._consumer: Consumer | None = None
        self._served: list[SubjectSubscription] = []
        """Subscriptions to the proxies' queries, and to their requests for live changes."""

    async def run(self, ready: Callable[[], None]) -> None:
        """Follow the journal until cancelled. At its end, begin to answer queries and call `ready`.

        Raise JournalMismatchError or FatalBrokerError if the journal can't be trusted.
        """
        mark = self._high_water_mark.newest
        end = await self._end_now(mark)
        after = await self._check(mark)
        tip = self._projection.cursor.tip
        chain = ChainVerifier(self.number, tip, end=end, mark=mark, on_skip=self._skip)
        # For a new reader all results up to here are old, and no proxy waits for them.
        quiet_until = end if mark is None else 0
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self.storing.run())
                tasks.create_task(self._follow(chain, after, quiet_until))
                await self._reach(end)
                await self._serve_queries()
                await self._end_now(mark)  # when NATS answers, it has all subscriptions
                ready()
        finally:
            for each in self._served:
                await each.end()

    def status(self) -> ReaderPartition:
        """Return how far the partition is projected and stored."""
        tip = self._projection.cursor.tip
        return ReaderPartition(
            partition=self.number,
            sequence=tip.sequence,
            stored_sequence=self.storing.stored_sequence,
            lag_frames=0 if self._consumer is None else self._consumer.backlog,
            accounts=len(self._projection.accounts),
            tip_hash=tip.hash.hex(),
            unchained_frames=self._unchained,
        )

    async def _end_now(self, mark: HighWaterMark | None) -> int:
        """Return the journal's last stream sequence. Wait until the journal exists."""
        broker, stream = self._shared.broker, journal_stream(self.number)
        end = partial(journal_end, broker, self.number, mark)
        return await retry_until_success(broker, end, f"the journal {stream}")

    async def _check(self, mark: HighWaterMark | None) -> StoredMessage | None:
        """Return the journal's message at the cursor. Raise JournalMismatchError if it has changed."""
        broker, number = self._shared.broker, self.number
        await check_journal(broker, number, mark, "this reader's witness file")
        tip, stream_sequence = self._projection.cursor
        stored = HighWaterMark(tip.sequence, tip.hash, stream_sequence)
        return await check_journal(broker, number, stored, f"its history in {self._folder}")

    async def _reach(self, end: int) -> None:
        """Return when a stream sequence is reached. Log the progress meanwhile."""
        while self._position.reached < end:
            await first_of(self._position.reach(end), timeout_s=PROGRESS_S)
            bar = progress_bar(self._position.reached, end)
            _log.info("partition %s: reading its journal %s", self.number, bar)

    # --- the journal ---

    async def _follow(
        self, chain: ChainVerifier, after: StoredMessage | None, quiet_until: int
    ) -> None:
        """Follow the journal after the message at the cursor, until the broker is closed.

        Push the results of frames after the stream sequence quiet_until, if they were not read
        before. Raise FatalBrokerError if the journal is damaged.
        """
        broker, stream = self._shared.broker, journal_stream(self.number)
        follow_journal = partial(broker.follow, stream, after=after)
        # Only writers can make the consumer, and none may run yet.
        what = f"a writer that lets this reader follow {stream}"
        self._consumer = await retry_until_success(broker, follow_journal, what)
        try:
            async for messages in self._consumer:
                for message in messages:
                    for link in chain.verify(message):
                        await self._project(link, is_quiet=link.message.sequence <= quiet_until)
                    self._position.advance(message.sequence)
        finally:
            await self._consumer.close()

    def _skip(self, message: StoredMessage, why: str) -> None:
        self._unchained += 1
        _log.warning(
            "partition %s: journal message %s does not count: %s",
            self.number,
            message.sequence,
            why,
        )

    async def _project(self, link: Link, *, is_quiet: bool) -> None:
        tip, frame, message = link
        changes = self._changes.wanted()
        results = self._projection.apply(frame, Cursor(tip, message.sequence), changes)
        newest = self._high_water_mark.newest
        was_read = newest is not None and message.sequence <= newest.stream_sequence
        self._high_water_mark.record(tip.sequence, tip.hash, message.sequence)
        if not (is_quiet or was_read):
            if isinstance(frame, DecidedBatch):
                self._shared.results.push_batch(frame, message.at_ns // 1_000)
            else:
                self._shared.results.push(results, message.at_ns // 1_000)
        if changes:
            self._changes.push(changes)
        self._projected.advance(tip.sequence)
        await self.storing.added()

    # --- queries ---

    async def _serve_queries(self) -> None:
        """Answer queries, and push changes. Before the journal's end answers would be outdated."""
        broker = self._shared.broker
        dispatcher = QueryDispatcher(
            self.number,
            self._projection,
            self._projected,
            self._position,
            lambda: broker.last_sequence(journal_stream(self.number)),
            past=self._past,
            lookups=self._shared.lookups,
            on_damage=self.storing.give_up,
        )
        response = dispatcher.response_bytes
        self._served += [
            await broker.serve(query_subject(self.number), response, queue=READER_QUEUE),
            await broker.serve(query_all_subject(self.number), response),
            await self._changes.serve(broker),
        ]
