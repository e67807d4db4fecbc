"""Copies a wallet's journals into archive parts, from one consistent cut to the next.

The parts' bytes and boundaries depend only on the journal, so several copiers may share a location.
A copier resumes after the last stored part, and keeps at most one part per journal in memory,
besides those that it is storing.
"""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Final, Protocol

from msgspec import Struct

from backup.history.running import Growth, JournalReader, Round, cut_rounds, read_round
from backup.history.stored_cuts import JournalCut
from contracts.chain import Tip, tip_after
from contracts.messages.frames import decode_events
from contracts.partitions import COORDINATOR, partition_title
from contracts.subjects import journal_stream
from infra.backup.archive import Archive, copy_past, in_archive_thread
from infra.backup.base import journal_base
from infra.broker.committed_end import committed_ends
from infra.broker.high_water_mark import HighWaterMark
from infra.broker.port import (
    Broker,
    BrokerError,
    Consumer,
    Extent,
    FatalBrokerError,
    StoredMessage,
)
from infra.broker.verifier import Link
from infra.fail_stop import spawn
from infra.recovery.backup_check import wallet_base
from infra.recovery.journal_check import checked_mark
from infra.runtime.process import FatalError
from infra.runtime.random_ids import IdSource
from infra.storage.checked_file import CorruptFileError

_log = logging.getLogger(__name__)

DIVERGED: Final = (
    "If this persists, NATS and the backup may each have payments that the other lacks, so delete"
    ' neither. See "Two wallets share a location" in docs/operate/runbook.md.'
)

COPY_ERRORS: Final = (BrokerError, CorruptFileError, OSError, FatalError)
"""The errors after which copying is tried again.

FatalError is among them because a NATS server that lags can make a sound journal look damaged.
"""


def describe_error(error: Exception) -> str:
    """Describe one of COPY_ERRORS without the name of a temporary file, which differs each time."""
    if isinstance(error, OSError) and error.strerror:
        return (
            f"its folder can't be used ({error.strerror}). Check its disk, space and permissions."
        )
    return str(error)


class PartEnds:
    """Remembers each journal's resume point, so that a retry doesn't download its part again."""

    def __init__(self) -> None:
        self._ends: dict[str, tuple[int, StoredMessage]] = {}
        """By journal, the first stream sequence of its newest part, and the last message there."""

    def last_message(self, archive: Archive, journal: str) -> StoredMessage | None:
        """Return the end of the journal's newest own part. Blocks."""
        newest = max(archive.location.parts(journal, refresh=True), default=0)
        if not newest:
            return None
        first, message = self._ends.get(journal, (0, None))
        if first != newest:
            message = archive.messages(journal, newest)[-1]
            self._ends[journal] = newest, message
        return message

    def forget(self, journal: str) -> None:
        """Read the journal's newest part again next time."""
        self._ends.pop(journal, None)


class Ends(Struct, frozen=True):
    """Where some journals end in a cut."""

    journals: dict[int, JournalCut]
    complete_ms: int
    """See `History.complete_ms`."""


class Copier(Protocol):
    """A `JournalCopier`, or those of all groups. After an error or cancellation, open a new one."""

    async def read(self, round_: Round) -> Growth:
        """Carry out a round, and begin to store the parts that it fills."""

    async def finish(self, idle_until_ms: int) -> Ends | None:
        """Wait until the parts are stored. Return None if NATS no longer vouches for a tip.

        For `idle_until_ms`, see `JournalReader.complete_ms`.
        """


async def copy_to_cut(copier: Copier, idle_until_ms: int) -> Ends:
    """Read up to a cut with all that was acknowledged; store full parts, and return the rest.

    Raise UnsupportedFormatError if a frame is of a newer format, and one of COPY_ERRORS if a
    journal can't be read or a part can't be stored.
    """
    while True:
        for round_, growth in cut_rounds(may_close=True):
            growth.add(await copier.read(round_))
        if ends := await copier.finish(idle_until_ms):
            return ends


class _PausableConsumer:
    """Consumes a journal from its first `read` until `pause`, and then again where it was."""

    def __init__(self, broker: Broker, stream: str, after: StoredMessage | None) -> None:
        self._broker = broker
        self._stream = stream
        self._last = after
        self._open: tuple[Consumer, AsyncIterator[list[StoredMessage]]] | None = None
        self.has_read_archive = False

    @property
    def received_end(self) -> int:
        """The stream sequence of the newest message that has arrived, even if it is unread."""
        read_end = self._last.sequence if self._last else 0
        if self._open is None:
            return read_end
        consumer, _ = self._open
        return read_end + consumer.backlog

    async def read(self) -> Sequence[StoredMessage]:
        if self._open is None:
            consumer = await self._broker.consume(self._stream, after=self._last)
            self._open = consumer, aiter(consumer)
        consumer, chunks = self._open
        messages = await anext(chunks, None)
        if messages is None:
            raise BrokerError("the journal's consumer was closed")
        self._last = messages[-1]
        self.has_read_archive |= consumer.reads_archive
        return messages

    async def pause(self) -> None:
        if self._open is not None:
            consumer, _ = self._open
            self._open = None
            await consumer.close()


class _Tail:
    """A journal's messages beyond its last stored part."""

    def __init__(
        self,
        partition: int,
        name: str,
        consumer: _PausableConsumer,
        archived: StoredMessage | None,
        *,
        end: int,
        mark: HighWaterMark | None,
    ) -> None:
        self.name = name
        self.consumer = consumer
        self.messages: list[StoredMessage] = []
        """They end with the last frame that was taken."""
        self.byte_count = 0
        self._archived = archived
        self._unstored: deque[list[StoredMessage]] = deque()
        """The parts that are being stored, oldest first."""
        self._received: deque[StoredMessage] = deque()
        after = None
        if archived:
            after = Link(tip_after(archived.data), decode_events(archived.data), archived)
        self.reader = JournalReader(
            partition, _recorded(consumer, self._received), after, end, mark
        )

    def take(self) -> None:
        """Add the reader's next frame, and the fenced messages before it."""
        last = self.reader.take().message.sequence
        while self._received and self._received[0].sequence <= last:
            message = self._received.popleft().without_note()
            self.messages.append(message)
            self.byte_count += len(message.data)

    def end_part(self) -> list[StoredMessage]:
        """Return the messages as a part. Cuts have them too, until `note_part_stored`."""
        self._unstored.append(self.messages)
        self.messages = []
        self.byte_count = 0
        return self._unstored[-1]

    def note_part_stored(self) -> None:
        """Drop the messages of the oldest part that was being stored."""
        self._archived = self._unstored.popleft()[-1]

    def cut(self) -> JournalCut:
        """Return the journal's present end."""
        messages = [self._archived] if self._archived else []
        for each in (*self._unstored, self.messages):
            messages += each
        return JournalCut(
            self.name,
            self.reader.tip,
            stream_sequence=messages[-1].sequence if messages else 0,
            archived=self._archived.sequence if self._archived else 0,
            messages=messages,
        )


async def _recorded(
    consumer: _PausableConsumer, received: deque[StoredMessage]
) -> AsyncIterator[Sequence[StoredMessage]]:
    """Yield a consumer's messages, and append them to `received`.

    As a method of `_Tail`, this would keep a discarded tail's messages in a reference cycle.
    """
    while True:
        messages = await consumer.read()
        received += messages
        yield messages


class JournalCopier:
    """A `Copier` in this process. See `journal_copier`."""

    def __init__(
        self,
        broker: Broker,
        target: Archive,
        tails: dict[int, _Tail],
        *,
        concurrent_parts: int,
        is_awaited: bool,
        on_progress: Callable[[], None],
        new_id: IdSource,
    ) -> None:
        self._broker = broker
        self._target = target
        self._tails = tails
        self._concurrent_parts = len(tails) + 1 if is_awaited else concurrent_parts
        self._is_awaited = is_awaited
        self._on_progress = on_progress
        self._new_id = new_id
        self._storing: dict[str, asyncio.Task[None]] = {}
        """Journal → the task that stores its latest part, oldest first."""
        self._anchored: dict[int, Tip] = {}
        self._has_asked_ends = False
        """Whether NATS has said where the journals end since the search for this cut began."""

    @property
    def received_count(self) -> int:
        """A number that grows with each message that arrives from any journal."""
        return sum(tail.consumer.received_end for tail in self._tails.values())

    @property
    def has_backlog(self) -> bool:
        """Whether frames are known to have arrived since the last round."""
        return any(
            tail.reader.head or tail.consumer.received_end > tail.reader.position
            for tail in self._tails.values()
        )

    async def read(self, round_: Round) -> Growth:
        """See Copier."""
        if round_.cut_ms is None:
            if growth := await self._read_received():
                return growth
            await self._note_ends()
        self._has_asked_ends = True
        return await self._read_round(round_)

    async def _read_received(self) -> Growth | None:
        """Try a first round without requests, over the frames that have arrived.

        Return None if NATS must be asked. The first round asks only so that the cut has all that
        was acknowledged. If payments wait for the cuts, an earlier cut has all that already.
        """
        if not all(map(self._is_live, self._tails.values())):
            return None
        self._has_asked_ends = False
        for tail in self._tails.values():
            tail.reader.extend_to_received(tail.consumer.received_end)
        growth = await self._read_round(Round())
        if not growth.partitions:
            return None
        if self._tails.keys() == {0, COORDINATOR} and growth.partitions == {0}:
            # With one partition, no transfer crosses journals, so no frame has a cause in another.
            growth.partitions.clear()
        return growth

    async def _read_round(self, round_: Round) -> Growth:
        growth = Growth()
        readers = [tail.reader for tail in self._tails.values()]
        async for reader in read_round(self._broker, readers, round_, growth, self._new_id):
            tail = self._tails[reader.partition]
            # A part is permanent, so it waits until the next frame vouches for its last one.
            if self._target.is_full(len(tail.messages), tail.byte_count):
                await self._begin_store(tail)
            tail.take()
            self._on_progress()
        return growth

    async def finish(self, idle_until_ms: int) -> Ends | None:
        """See Copier."""
        for journal, task in list(self._storing.items()):
            if task.done() or not self._is_awaited:  # otherwise the cut has the part's messages
                await task
                del self._storing[journal]
        if not all([await self._is_anchored(tail) for tail in self._tails.values()]):
            return None
        complete_ms = min(
            tail.reader.complete_ms(idle_until_ms if self._has_asked_ends else 0)
            for partition, tail in self._tails.items()
            if partition != COORDINATOR
        )
        return Ends(self.journals(), complete_ms)

    def journals(self) -> dict[int, JournalCut]:
        """Return how far the journals have been read, by partition."""
        return {partition: tail.cut() for partition, tail in self._tails.items()}

    async def pause(self) -> None:
        """Receive no messages until the next `read`, which then gets them in bulk."""
        for tail in self._tails.values():
            await tail.consumer.pause()

    async def abandon_stores(self) -> None:
        """Abandon any stores that an error has left. Each part is atomic, so they may still end."""
        for task in self._storing.values():
            task.cancel()
        await asyncio.gather(*self._storing.values(), return_exceptions=True)

    async def _note_ends(self) -> None:
        for partition, tail in self._tails.items():
            extent = await self._broker.extent(journal_stream(partition))
            if extent.archived_as != tail.name:
                raise BrokerError(f"The journal {tail.name} was replaced by {extent.archived_as}")
            tail.reader.extend_to(extent)

    def _is_live(self, tail: _Tail) -> bool:
        """Return whether payments wait for a journal that NATS has delivered since a cut."""
        is_followed = tail.reader.partition in self._anchored and not tail.consumer.has_read_archive
        return self._is_awaited and is_followed

    async def _is_anchored(self, tail: _Tail) -> bool:
        """Return whether NATS vouches for a tip. One that only parts lead to may be forged."""
        reader = tail.reader
        if self._is_live(tail):
            return True  # every frame since an anchored one has come from the only NATS server
        if self._anchored.get(reader.partition) != reader.tip:
            if not await reader.is_anchored(self._broker):
                return False
            self._anchored[reader.partition] = reader.tip
        return True

    async def _begin_store(self, tail: _Tail) -> None:
        """Store a part in the background. Return once there is capacity for another."""
        journal = tail.name
        if journal in self._storing:  # a crash must leave no hole before a journal's last part
            await self._storing.pop(journal)
        self._storing[journal] = spawn(self._store(tail, tail.end_part()), expected=COPY_ERRORS)
        if len(self._storing) >= self._concurrent_parts:
            oldest = next(iter(self._storing))
            await self._storing.pop(oldest)

    async def _store(self, tail: _Tail, part: Sequence[StoredMessage]) -> None:
        await in_archive_thread(self._target.store, tail.name, part)
        tail.note_part_stored()
        _log.info("%s is copied up to stream sequence %s", tail.name, part[-1].sequence)


@asynccontextmanager
async def journal_copier(
    broker: Broker,
    target: Archive,
    partitions: Sequence[int],
    source: Archive | None = None,
    data_dir: Path | None = None,
    *,
    secret: str,
    part_ends: PartEnds,
    concurrent_parts: int = 1,
    is_awaited: bool = False,
    on_progress: Callable[[], None] = lambda: None,
    new_id: IdSource,
) -> AsyncIterator[JournalCopier]:
    """Yield a copier into `target`. Raise the errors of `copy_to_cut`.

    `source` is the wallet's own archive, whose parts are copied without a replay, from its base
    on. The journals must reach the high-water marks in `data_dir`. `on_progress` is called, from
    any thread, whenever a journal is opened, or a frame or part is copied. If the copier
    `is_awaited` by payments, it doesn't wait for a part until its journal has filled the next one.
    """
    base = None
    if source and source.location != target.location:
        base = await wallet_base(broker, source.location, secret)
    async with AsyncExitStack() as stack:
        tails = {}
        ends = await committed_ends(broker, partitions)
        for partition in partitions:
            stream = journal_stream(partition)
            extent = await broker.extent(stream)
            name = extent.archived_as
            first_part = journal_base(base, partition).first_part
            archived = await in_archive_thread(
                _resume_point, source, target, extent, first_part, on_progress, part_ends=part_ends
            )
            on_progress()
            if archived and archived != await broker.stored_message(stream, archived.sequence):
                part_ends.forget(name)  # the operator may replace the part
                raise FatalBrokerError(
                    f"{partition_title(partition)}: NATS lacks message {archived.sequence}, with"
                    f" which the parts in {target.location}/{name} end. {DIVERGED}"
                )
            mark = await checked_mark(broker, partition, data_dir)
            end = max(ends[partition], mark.stream_sequence if mark else 0)
            consumer = _PausableConsumer(broker, stream, archived)
            stack.push_async_callback(consumer.pause)
            tails[partition] = _Tail(partition, name, consumer, archived, end=end, mark=mark)
        copier = JournalCopier(
            broker,
            target,
            tails,
            concurrent_parts=concurrent_parts,
            is_awaited=is_awaited,
            on_progress=on_progress,
            new_id=new_id,
        )
        stack.push_async_callback(copier.abandon_stores)
        yield copier


def _resume_point(
    source: Archive | None,
    target: Archive,
    extent: Extent,
    first_part: int,
    on_part: Callable[[], None],
    *,
    part_ends: PartEnds,
) -> StoredMessage | None:
    """Give `target` the parts that NATS no longer has, and return its last message."""
    last = part_ends.last_message(target, extent.archived_as)
    is_whole_in_nats = extent.first <= 1
    if source is None or is_whole_in_nats or (last and last.sequence >= extent.first):
        return last
    copy_past(source, target.location, extent.archived_as, first_part, on_part=on_part)
    return part_ends.last_message(target, extent.archived_as)
