"""Reads journals from their start up to their present ends, frame by frame."""

import asyncio
from collections import deque
from collections.abc import AsyncIterable, AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Final

from contracts.chain import genesis
from contracts.partitions import partition_title
from contracts.subjects import journal_stream
from infra.broker.high_water_mark import HighWaterMark
from infra.broker.port import Broker, StoredMessage
from infra.broker.verifier import ChainVerifier, Link
from infra.runtime.journal_check import journal_end
from infra.runtime.process import FatalError

_SILENCE_S: Final = 60.0


class JournalReading:
    """One journal up to the stream sequence `end`, verified against its high-water mark."""

    def __init__(
        self,
        partition: int,
        end: int,
        groups: AsyncIterable[list[StoredMessage]],
        mark: HighWaterMark | None = None,
    ) -> None:
        self.partition = partition
        self.end = end
        self.head: Link | None = None
        """The next chained frame. None at the end, and before the first `advance`."""
        self.tip = genesis(partition)
        """The tip before the head."""
        self.frames = 0
        """Number of chained frames before the head."""
        self._groups = aiter(groups)
        self._ahead: deque[StoredMessage] = deque()
        self._read = 0
        self._chain = ChainVerifier(partition, self.tip, end=end, mark=mark)
        self._verified: deque[Link] = deque()

    async def advance(self) -> None:
        """Read the next chained frame into `head`.

        Raise BrokenChainError, another BrokerError, Unfit or UnsupportedFormatError.
        """
        if self.head is not None:
            self.tip, self.head = self.head.tip, None
            self.frames += 1
        while not self._verified and self._read < self.end:
            if not self._ahead:
                await self._read_ahead()
            message = self._ahead.popleft()
            self._read = message.sequence
            self._verified += self._chain.verify(message)
        if self._verified:
            self.head = self._verified.popleft()

    async def _read_ahead(self) -> None:
        try:
            async with asyncio.timeout(_SILENCE_S):
                self._ahead.extend(await anext(self._groups))
        except TimeoutError:
            raise FatalError(
                f"{partition_title(self.partition)}: nothing came from its journal for {_SILENCE_S:g} s,"
                f" and it should reach stream sequence {self.end}. Look at the NATS servers, and"
                " take the backup again."
            ) from None


@asynccontextmanager
async def read_journals(
    broker: Broker, marks: Mapping[int, HighWaterMark | None]
) -> AsyncIterator[list[JournalReading]]:
    """Yield readings of some partitions' journals up to their present ends. Raise BrokerError.

    `marks` maps each of these partitions to its high-water mark, if one is known.
    """
    ends = {
        partition: await journal_end(broker, partition, mark) for partition, mark in marks.items()
    }
    async with AsyncExitStack() as stack:
        readings = []
        for partition, end in ends.items():
            consumer = await broker.follow(journal_stream(partition), after=None)
            stack.push_async_callback(consumer.close)
            readings.append(JournalReading(partition, end, consumer, marks[partition]))
        yield readings
