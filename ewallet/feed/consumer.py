"""Consume the journals and emit their events as lines, from the start or from stored cursors."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from contextlib import AsyncExitStack
from math import inf
from pathlib import Path
from typing import Annotated, Final

from msgspec import Meta, Struct

from contracts.chain import Chained
from contracts.subjects import journal_stream
from ewallet.feed.lines import lines_of
from ewallet.feed.start import find_start
from infra.broker.port import Broker, Consumer, StoredMessage
from infra.broker.verifier import ChainVerifier
from infra.runtime.journal_check import checked_mark, journal_end
from infra.runtime.process import FatalError

_HASH_BYTES: Final = 8
"""Length of the hash prefix in a cursor. It detects accidents, not forgery."""


class Cursor(Struct, frozen=True):
    """The last event of a partition that a consumer has processed. Every line has these fields."""

    partition: int
    sequence: Annotated[int, Meta(ge=1)]
    hash: str
    """Hex prefix of the hash of the event's frame, which covers all earlier frames too. A restore
    reuses sequences, but not hashes. If it is empty, only the sequence is checked."""


class HistoryReplacedError(FatalError):
    """A cursor names an event that the journal does not hold."""

    def __init__(self, cursor: Cursor, found: str) -> None:
        super().__init__(
            f"Partition {cursor.partition} was read up to sequence {cursor.sequence}, but {found}."
            " This is another wallet, or one that was restored from an older backup."
        )


async def write_lines(  # the last two are options
    broker: Broker,
    partition_count: int,
    cursors: Iterable[Cursor] | None,
    write: Callable[[bytes], Awaitable[None]],
    *,
    until_now: bool,
    data_dir: Path | None = None,
) -> None:
    """Write a line for each business event after the cursors, or for new events if they are None.

    A partition without a cursor is read from its start. Run until cancelled or, with `until_now`,
    up to the current end. The journals must reach the high-water marks in `data_dir`. Raise
    HistoryReplacedError, JournalMismatchError, BrokenChainError or another BrokerError.

    Nothing is written until every partition has a consumer and every cursor is verified. Until
    then, losing NATS or all writers raises BrokerError; afterwards the feed resumes when they are
    back.
    """
    starts = {
        partition: None if cursors is None else Cursor(partition, 0, "")
        for partition in range(partition_count)
    }
    for cursor in cursors or ():
        if cursor.partition not in starts:
            raise HistoryReplacedError(cursor, "the wallet has no such partition")
        starts[cursor.partition] = cursor

    async def begin(partition: int, cursor: Cursor | None) -> _PartitionFeed:
        mark = await checked_mark(broker, partition, data_dir)
        end = await journal_end(broker, partition, mark)
        start = await find_start(broker, partition, cursor.sequence - 1 if cursor else inf, end)
        consumer = await broker.consume(journal_stream(partition), after=start.message)
        stack.push_async_callback(consumer.close)
        chain = ChainVerifier(partition, start.tip, end=end, mark=mark)
        feed = _PartitionFeed(partition, cursor, chain, end, consumer)
        await feed.seek()
        return feed

    async with AsyncExitStack() as stack:
        feeds = await asyncio.gather(*(begin(*start) for start in starts.items()))
        await asyncio.gather(*(each.write_lines(write, until_now=until_now) for each in feeds))


class _PartitionFeed:
    """The feed of one partition. It starts reading before its cursor, in order to verify it."""

    def __init__(
        self,
        partition: int,
        cursor: Cursor | None,
        chain: ChainVerifier,
        end: int,
        consumer: Consumer,
    ) -> None:
        """Skip up to a cursor, or without one up to `end`, the journal's last stream sequence."""
        self._partition = partition
        self._cursor = cursor
        self._chain = chain
        self._end = end
        self._groups = aiter(consumer)
        self._read = 0
        """Stream sequence of the last message."""
        self._reached = 0
        """Sequence of the last verified event."""
        self._early_lines = b""
        """Lines that arrived together with the cursor's frame."""

    async def seek(self) -> None:
        """Read up to the cursor. Raise HistoryReplacedError if the journal lacks its event."""
        cursor = self._cursor
        while cursor is not None and self._reached < cursor.sequence:
            if self._read >= self._end:
                raise HistoryReplacedError(cursor, f"its journal ends at {self._reached}")
            self._early_lines = await self._lines_of(await anext(self._groups))

    async def write_lines(
        self, write: Callable[[bytes], Awaitable[None]], *, until_now: bool
    ) -> None:
        """Write the lines of all further messages, or of those up to the end."""
        if self._early_lines:
            await write(self._early_lines)
        while not (until_now and self._read >= self._end):
            messages = await anext(self._groups, None)
            if messages is None:
                return
            if lines := await self._lines_of(messages):
                await write(lines)

    async def _lines_of(self, messages: list[StoredMessage]) -> bytes:
        # In a thread, so that a long catch-up does not block the NATS connection.
        return await asyncio.to_thread(b"".join, map(self._lines, messages))

    def _lines(self, message: StoredMessage) -> bytes:
        """Return the lines of the frames that the next message releases."""
        self._read, cursor, lines = message.sequence, self._cursor, b""
        for tip, frame, stored in self._chain.verify(message):
            self._reached, frame_hash = tip.sequence, tip.hash[:_HASH_BYTES].hex()
            if cursor is None and stored.sequence <= self._end:
                continue
            after = cursor.sequence if cursor else 0
            is_at_cursor = frame.first_sequence <= after <= tip.sequence
            if cursor and is_at_cursor and cursor.hash not in ("", frame_hash):
                raise HistoryReplacedError(cursor, "its journal has another event there")
            if tip.sequence > after:
                events = Chained(tip, frame).frame
                lines += lines_of(self._partition, events, after=after, frame_hash=frame_hash)
        return lines
