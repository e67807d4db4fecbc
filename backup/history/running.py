"""The history of a running wallet: a consistent cut of its journals, read without blocking it.

Arbitrary prefixes are not enough: the payee's credit without the payer's debit would create money.
A consistent cut contains the cause of each of its events (Chandy and Lamport, "Distributed
Snapshots", 1985). It is the state left behind if all processes crash at once and all messages in
flight are lost, and every commit protocol recovers from that.

No event is dated before its cause, and a cause is durable before it has an effect. So the cut needs
no knowledge of protocols (docs/design/backup.md):

1. Note where the journals end. The cut's timestamp is that of the newest frame up to there, so it
   includes everything that was acknowledged.
2. Read all frames up to that timestamp.
3. A journal without a later frame may still get an earlier one. Ask for the ends again, until a
   whole round adds nothing (a double collect: Afek et al., "Atomic Snapshots of Shared Memory",
   1993). That round saw the causes of everything before it.

`cut_rounds` decides on the rounds, and `read_round` carries one out. The journals may be divided
among several processes, as long as all of them finish a round before the next one begins.

A wallet that waits for its backup is read up to a stored cut instead (`backup.history.bound`).
"""

import asyncio
import heapq
from abc import abstractmethod
from collections import deque
from collections.abc import AsyncIterable, AsyncIterator, Collection, Iterator, Mapping, Sequence
from contextlib import AsyncExitStack, suppress
from itertools import count
from pathlib import Path
from typing import Final

from msgspec import Struct

from backup.history.bound import StoredBound
from backup.history.source import DamagedHistoryError, Frame, History, Progress, SplitChecker
from contracts.chain import Tip, genesis, genesis_before, only_closes, split_in
from contracts.messages.commands import CloseTimestamp
from contracts.messages.frames import COMMAND_FRAME, CommandFrame, decode_events, frame_hash
from contracts.partitions import COORDINATOR, all_partitions, partition_title
from contracts.slot_map import SlotMap
from contracts.subjects import command_subject, journal_stream
from contracts.versions import Version
from infra.backup.base import Base, journal_base
from infra.backup.snapshot_store import SnapshotStore
from infra.broker.authentication import has_authentication
from infra.broker.committed_end import committed_ends
from infra.broker.high_water_mark import HighWaterMark
from infra.broker.port import APPEND_S_MAX, Broker, Extent, StoredMessage
from infra.broker.restore_record import RestoreRecord, read_restore_record
from infra.broker.slot_map import read_cluster_version
from infra.broker.verifier import BrokenChainError, ChainVerifier, Link, foreign_journal_error
from infra.recovery.journal_check import JournalMismatchError, checked_mark, is_anchored
from infra.runtime.process import FatalError
from infra.runtime.random_ids import IdSource, random_id
from infra.runtime.wall_clock import unix_ms
from reader.core.lineage import Cursor

CLOSE_TIMEOUT_S: Final = APPEND_S_MAX
"""A partition that takes longer to record the time counts as having no leader."""

_POLL_S: Final = 0.02
_IDLE_TIMEOUT_S: Final = 60.0
_SETTLE_S_MAX: Final = 30.0
_ROUNDS_PER_CLOSE: Final = 10
_CLOCK_SKEW_MS_MAX: Final = 60_000
"""Bounds `complete_ms` until it is known, so that a time in the future fails before the reading."""


class SeekableHistory(History):
    """A history that can read a journal's message at any stream sequence, unlike a backup file."""

    last: dict[int, Link]
    """The last frame that was read of each partition."""

    async def frame_at_base(self, partition: int) -> bytes:
        """See History."""
        link = await self._start_frame(partition)
        assert link is not None  # noqa: S101 - the partition is in `first_tips`
        return link.message.data

    async def _start_frame(self, partition: int) -> Link | None:
        """Return the frame after which a journal is read, if any.

        Raise DamagedHistoryError if the journal lacks that frame.
        """
        start = self._start.cursor(partition) if self._start else None
        if start is None:
            return None
        message = await self._message_at(partition, start)
        if message is None or not _is_frame_of(start, message):
            error = BrokenChainError(partition, start.tip.sequence, "it lacks the base")
            raise _damaged(partition, error)
        return Link(start.tip, decode_events(message.data), message)

    def _note_start(self, journal: JournalReader, start: Link | None) -> None:
        """Note the frame after which a journal is read, so that a later reading resumes there."""
        if start is None:
            return
        journal.is_inherited = journal.partition not in self.first_tips
        if not journal.is_inherited:
            self.last[journal.partition] = start

    async def _has_frame(self, partition: int, cursor: Cursor) -> bool:
        message = await self._message_at(partition, cursor)
        return message is not None and _is_frame_of(cursor, message)

    @abstractmethod
    async def _message_at(self, partition: int, cursor: Cursor) -> StoredMessage | None:
        """Return the message at a cursor's stream sequence. Raise the errors of `frames`."""


class WalletHistory(SeekableHistory):
    """The journals in NATS and its archive, up to a cut that is fixed when each reading begins."""

    def __init__(
        self,
        broker: Broker,
        partition_count: int,
        data_dir: Path | None = None,
        *,
        close_timeout_s: float | None = CLOSE_TIMEOUT_S,
        after: Mapping[int, Link] | None = None,
        partitions: Collection[int] | None = None,
        base: Base | None = None,
        store: SnapshotStore | None = None,
        bound: StoredBound | None = None,
    ) -> None:
        """The journals must reach the high-water marks in `data_dir`.

        Writers are asked to record the time, so that an idle wallet's history is complete through
        the present. With a `close_timeout_s` of None they are not, which the readers' password
        requires; nor may it read the coordinator, so it names its `partitions`. `after` has the
        frames after which to resume. Without them, it begins at the `base`, which `store` has.
        With a `bound`, the history ends at a stored cut.
        """
        self.base = base
        self.bound = bound
        self.unstored_ms: int | None = None
        """The timestamp of the oldest frame that the `bound` has kept out of the last reading."""
        self._store = store
        self.partition_count = partition_count
        self.complete_ms = unix_ms() + _CLOCK_SKEW_MS_MAX
        self._after = after or {}
        self.last = dict(self._after)
        self._broker = broker
        self._data_dir = data_dir
        self._close_timeout_s = close_timeout_s
        self._partitions = all_partitions(partition_count) if partitions is None else partitions

    async def cluster_version(self) -> Version:
        """Return the version that the wallet has turned on. It needs the writers' password."""
        return await read_cluster_version(self._broker)

    async def has_authentication(self) -> bool:
        """See `infra.broker.authentication`. It needs the writers' password."""
        return await has_authentication(self._broker)

    async def restore_record(self) -> RestoreRecord | None:
        """See `infra.broker.restore_record`. It needs the writers' password."""
        return await read_restore_record(self._broker)

    async def journal_names(self) -> dict[int, str]:
        """Return each partition's `Extent.archived_as`."""
        return {
            partition: (await self._broker.extent(journal_stream(partition))).archived_as
            for partition in all_partitions(self.partition_count)
        }

    async def first_slots(self) -> SlotMap:
        """See History. The first fork's number is the original number of partitions."""
        if self.base:
            return self.base.slots
        for partition in range(1, self.partition_count):
            first = await self._broker.stored_message(journal_stream(partition), 1)
            if first and genesis_before(partition, first.data) != genesis(partition):
                return SlotMap(partition)
        return SlotMap(self.partition_count)

    async def _read(self, progress: Progress) -> AsyncIterator[Frame]:
        begun_ms = unix_ms()
        self.last = dict(self._after)
        marks = {each: await self._checked_mark(each) for each in self._partitions}
        leaderless = await self._record_the_time()
        ends = await committed_ends(self._broker, marks)
        stored_ends = await self._stored_ends(ends)
        async with AsyncExitStack() as stack:
            journals = []
            for partition, mark in marks.items():
                end = max(ends[partition], mark.stream_sequence if mark else 0)
                last = self.last.get(partition) or await self._start_frame(partition)
                consumer = await self._broker.consume(
                    journal_stream(partition), after=last.message if last else None
                )
                stack.push_async_callback(consumer.close)
                journals.append(JournalReader(partition, consumer, last, end, mark))
                if partition not in self.last:
                    self._note_start(journals[-1], last)
                journals[-1].extend_to(await self._broker.extent(journal_stream(partition)))
            resumed = {partition: link.tip for partition, link in self._after.items()}
            checker = SplitChecker(self.partition_count, self.first_tips | resumed)
            may_close = self._close_timeout_s is not None
            if stored_ends is None:
                order = consistent_cut(self._broker, journals, may_close=may_close)
            else:
                order = by_time(journals, stored_ends)
            async for frame in own_frames(journals, order, checker, progress, self.last):
                yield frame
            if stored_ends is not None:
                heads = [each.head for each in journals if each.head]
                self.unstored_ms = min((head.tip.at_ms for head in heads), default=None)
            self.complete_ms = min(
                each.complete_ms(begun_ms if each.partition in leaderless else 0)
                for each in journals
                if each.partition != COORDINATOR  # it has no balances, and never records the time
            )
            for journal in journals:
                await self._reach_nats(journal)

    async def _stored_ends(self, present: Mapping[int, int]) -> Mapping[int, int] | None:
        """Return the ends of the `bound`, if any. Raise FatalError if the base is beyond them."""
        if self.bound is None:
            return None
        stored_ends = await self.bound.ends(present)
        for partition in present:
            if stored_ends[partition] < journal_base(self.base, partition).stream_sequence:
                raise FatalError(
                    "The backup has no cut since its base. Run `ewallet backup base` again."
                )
        return stored_ends

    async def _message_at(self, partition: int, cursor: Cursor) -> StoredMessage | None:
        return await self._broker.stored_message(journal_stream(partition), cursor.stream_sequence)

    async def _reach_nats(self, journal: JournalReader) -> None:
        """Read beyond the cut until NATS vouches for the chain.

        Raise DamagedHistoryError if the chain is broken.
        """
        try:
            while not await journal.is_anchored(self._broker):
                journal.extend_to(await self._broker.extent(journal_stream(journal.partition)))
                while await journal.peek() >= 0:
                    journal.take()
        except BrokenChainError as error:
            raise _damaged(journal.partition, error) from error

    async def _record_the_time(self) -> set[int]:
        """Have each partition journal its present time. Return those that have no leader."""
        if self._close_timeout_s is None:
            return set()
        waiting = {each: await self._end_of(each) for each in range(self.partition_count)}
        for partition in waiting:
            await close_timestamp(self._broker, partition, 0)
        with suppress(TimeoutError):
            async with asyncio.timeout(self._close_timeout_s):
                while waiting:
                    await asyncio.sleep(_POLL_S)
                    for partition, end in list(waiting.items()):
                        if await self._end_of(partition) > end:
                            del waiting[partition]
        return set(waiting)

    async def _checked_mark(self, partition: int) -> HighWaterMark | None:
        try:
            return await checked_mark(self._broker, partition, self._data_dir)
        except JournalMismatchError as error:
            evidence = "the journal lacks the frame of its high-water mark"
            raise DamagedHistoryError(partition, error.sequence, evidence, str(error)) from error

    async def _end_of(self, partition: int) -> int:
        return await self._broker.last_sequence(journal_stream(partition))


def _is_frame_of(cursor: Cursor, message: StoredMessage) -> bool:
    """Return whether the message at a cursor's stream sequence is the frame of its tip."""
    return frame_hash(message.data) == cursor.tip.hash


async def close_timestamp(
    broker: Broker, partition: int, earliest_ms: int, new_id: IdSource = random_id
) -> None:
    """Ask a partition's leader to journal its present time, or `earliest_ms` if that is later."""
    command = CloseTimestamp("any", earliest_ms)  # the subject routes it, not the account id
    frame = COMMAND_FRAME.encode(CommandFrame(f"cut-{new_id()}", 1, [command]))
    await broker.publish(command_subject(partition), frame)


class JournalReader:
    """Reads one journal up to a stream sequence, verifying it against its high-water mark."""

    def __init__(
        self,
        partition: int,
        consumer: AsyncIterable[Sequence[StoredMessage]],
        after: Link | None,
        end: int,
        mark: HighWaterMark | None,
    ) -> None:
        self.partition = partition
        self.tip: Tip = after.tip if after else genesis(partition)
        """The tip before the head."""
        self.is_inherited = False
        """Whether the frames that were taken are all copies from a fork's ancestors."""
        self._end = self._stored_end = end
        if mark and mark.stream_sequence == end:
            self._stored_end = 0  # the end may be the mark's, which NATS has yet to report
        self._groups = aiter(consumer)
        self._ahead: deque[StoredMessage] = deque()
        self.position = after.message.sequence if after else 0
        """The stream sequence of the last message that was read."""
        self._tip_position = self.position
        self._chain = ChainVerifier(partition, after.tip if after else None, end=end, mark=mark)
        self._verified: deque[Link] = deque()

    @property
    def head(self) -> Link | None:
        """The next frame, if `peek` found one."""
        return self._verified[0] if self._verified else None

    def rank(self, number: int) -> tuple[int, int, int]:
        """Return the head's place in the order of `History.frames`. It ends with `number`."""
        head = self._verified[0]
        return head.tip.at_ms, -self.partition if split_in(head.frame) else 1, number

    def only_closes(self) -> bool:
        """Return whether the head does nothing but advance the closed timestamp."""
        return only_closes(self._verified[0].frame)

    @property
    def unread(self) -> int:
        """The number of messages up to the end."""
        return self._end - self.position

    def extend(self, end: int) -> None:
        """Move the end to where NATS reports it now. Raise FatalError if that is earlier."""
        if end < self._stored_end:
            raise FatalError(
                f"{partition_title(self.partition)} reached stream sequence {self._stored_end}, and"
                f" a moment later only {end}. Check the NATS servers, and retry. If this persists,"
                ' frames are lost: stop the wallet, and see "Repair a journal" in'
                " docs/operate/runbook.md."
            )
        self._end = max(self._end, end)
        self._stored_end = end

    def extend_to_received(self, stream_sequence: int) -> None:
        """Move the end to a message that NATS has delivered, unless it is there already."""
        self._end = max(self._end, stream_sequence)

    def extend_to(self, extent: Extent) -> None:
        """Like `extend`, but for a replicated journal NATS may report less than it holds."""
        if not extent.is_replicated or extent.last > self._end:
            self.extend(extent.last)

    async def peek(self) -> int:
        """Return the timestamp of the next frame, or -1 at the end."""
        while not self._verified and self.position < self._end:
            if not self._ahead:
                await self._read_ahead()
            message = self._ahead.popleft()
            self.position = message.sequence
            try:
                self._verified += self._chain.verify(message)
            except BrokenChainError as error:
                raise _damaged(self.partition, error) from error
        return self._verified[0].tip.at_ms if self._verified else -1

    def take(self) -> Link:
        """Return the head, and move past it."""
        link = self._verified.popleft()
        if not self.tip.sequence:
            self.is_inherited = link.frame.prev_hash != self.tip.hash
        if self.is_inherited and (split := split_in(link.frame)):
            self.is_inherited = split.partition != self.partition
        self.tip = link.tip
        self._tip_position = link.message.sequence
        return link

    async def is_anchored(self, broker: Broker) -> bool:
        """Return whether NATS vouches for the tip. See `infra.recovery.journal_check`."""
        tip = HighWaterMark(self.tip.sequence, self.tip.hash, self._tip_position)
        read = self._tip_position if self.head else self.position
        return await is_anchored(broker, self.partition, tip, read)

    def complete_ms(self, idle_until_ms: int) -> int:
        """Return the latest timestamp at which the journal can get no event beyond those taken.

        `idle_until_ms` is a time until which it had no leader, or 0.
        """
        head = self.head
        return head.tip.at_ms - 1 if head else max(self.tip.at_ms - 1, idle_until_ms)

    async def _read_ahead(self) -> None:
        await asyncio.sleep(0)  # a long catch-up must not starve the connection
        try:
            async with asyncio.timeout(_IDLE_TIMEOUT_S):
                self._ahead.extend(await anext(self._groups))
        except TimeoutError:
            raise FatalError(
                f"{partition_title(self.partition)}: its journal delivered nothing for"
                f" {_IDLE_TIMEOUT_S:g} s, but should reach stream sequence {self._end}. Check the"
                " NATS servers, and run the command again."
            ) from None


async def by_time(
    journals: Sequence[JournalReader], ends: Mapping[int, int] | None = None
) -> AsyncIterator[JournalReader]:
    """Yield the journal whose head is the oldest, up to their ends. The caller takes that frame.

    `ends` has, by partition, an earlier stream sequence at which to stop.
    """

    async def has_next(journal: JournalReader) -> bool:
        await journal.peek()
        head = journal.head
        if head is None:
            return False
        return ends is None or head.message.sequence <= ends[journal.partition]

    heads = [each.rank(n) for n, each in enumerate(journals) if await has_next(each)]
    heapq.heapify(heads)
    while heads:
        *_, number = heapq.heappop(heads)
        yield journals[number]
        if await has_next(journals[number]):
            heapq.heappush(heads, journals[number].rank(number))


class Round(Struct, frozen=True):
    """One pass over the journals, in the search for a consistent cut."""

    cut_ms: int | None = None
    """The cut's timestamp. It is unknown in the first round, which reads to the journals' ends."""
    closes: bool = False
    """Whether partitions that still grow are asked to move past that timestamp."""


class Growth(Struct):
    """What a round has found."""

    partitions: set[int] = set()
    """Those with a new frame whose causes may be unread."""
    newest_ms: int = 0
    """The timestamp of the newest frame that has been taken."""

    def add(self, other: Growth) -> None:
        """Include what the same round has found in other journals."""
        self.partitions |= other.partitions
        self.newest_ms = max(self.newest_ms, other.newest_ms)


def cut_rounds(*, may_close: bool) -> Iterator[tuple[Round, Growth]]:
    """Yield rounds until the cut is consistent, each with a `Growth` that the caller fills in.

    With `may_close`, a partition whose clock is behind is asked to move past the cut's timestamp.
    Raise FatalError if the journals don't settle.
    """
    first = Growth()
    yield Round(), first
    if not first.partitions:
        return  # asking the leaders for their ends would keep an idle wallet's journals growing
    loop = asyncio.get_running_loop()
    deadline = loop.time() + _SETTLE_S_MAX
    for number in count(1):
        growth = Growth()
        yield Round(first.newest_ms, closes=may_close and number % _ROUNDS_PER_CLOSE == 0), growth
        if not growth.partitions:
            return
        if loop.time() > deadline:
            raise _unsettled_error(min(growth.partitions))


async def read_round(
    broker: Broker,
    journals: Sequence[JournalReader],
    round_: Round,
    growth: Growth,
    new_id: IdSource = random_id,
) -> AsyncIterator[JournalReader]:
    """Yield the journal of each frame in a round, and fill in `growth`. The caller takes it."""
    if round_.cut_ms is None:
        async for journal in by_time(journals):
            if not journal.only_closes():
                growth.partitions.add(journal.partition)
            yield journal
    else:
        at_end = {each.partition: each for each in journals if each.head is None}
        for partition, end in (await committed_ends(broker, at_end)).items():
            journal = at_end[partition]
            journal.extend(end)
            while 0 <= await journal.peek() <= round_.cut_ms:
                growth.partitions.add(partition)
                yield journal
        if round_.closes:
            for partition in growth.partitions - {COORDINATOR}:
                await close_timestamp(broker, partition, round_.cut_ms + 1, new_id)
    growth.newest_ms = max(each.tip.at_ms for each in journals)


async def consistent_cut(
    broker: Broker, journals: Sequence[JournalReader], *, may_close: bool
) -> AsyncIterator[JournalReader]:
    """Like `by_time`, but continue beyond the ends until the cut is consistent."""
    for round_, growth in cut_rounds(may_close=may_close):
        async for journal in read_round(broker, journals, round_, growth):
            yield journal


async def own_frames(
    journals: Sequence[JournalReader],
    order: AsyncIterable[JournalReader],
    checker: SplitChecker,
    progress: Progress,
    last: dict[int, Link],
) -> AsyncIterator[Frame]:
    """Take the frames in this order, and yield those that no fork has inherited.

    Keep each partition's newest frame in `last`. Raise DamagedHistoryError if the journals don't
    fit together at a split.
    """
    total = sum(each.unread for each in journals)
    done = 0
    async for journal in order:
        link = last[journal.partition] = journal.take()
        done += 1
        progress(min(done / max(total, 1), 1))
        if not journal.is_inherited:
            message = link.message
            frame = Frame(journal.partition, link.tip, link.frame, message.data, message.sequence)
            checker.add(frame)
            yield frame
    for journal in journals:
        if journal.is_inherited:
            raise _damaged(journal.partition, foreign_journal_error(journal.partition, 0))
    checker.end()


def _damaged(partition: int, error: BrokenChainError) -> DamagedHistoryError:
    evidence = f"the hash chain is broken: {error.evidence}"
    return DamagedHistoryError(partition, error.sequence, evidence, str(error))


def _unsettled_error(partition: int) -> FatalError:
    return FatalError(
        f"{partition_title(partition)} has been dating its events before another partition's for"
        f" {_SETTLE_S_MAX:g} s, so there is no consistent cut. Check the writers' clocks with"
        " `ewallet status`, or retry while no client sends transfers."
    )
