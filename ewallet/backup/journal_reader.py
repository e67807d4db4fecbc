"""Read journals frame by frame, from genesis to their current ends."""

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

_IDLE_TIMEOUT_S: Final = 60.0


class JournalReader:
    """Reads one journal up to stream sequence `end`, verifying it against its high-water mark."""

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

        Raise BrokenChainError, another BrokerError, FatalError or UnsupportedFormatError.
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
            async with asyncio.timeout(_IDLE_TIMEOUT_S):
                self._ahead.extend(await anext(self._groups))
        except TimeoutError:
            raise FatalError(
                f"{partition_title(self.partition)}: its journal delivered nothing for"
                f" {_IDLE_TIMEOUT_S:g} s, but should reach stream sequence {self.end}. Check the"
                " NATS servers, and take the backup again."
            ) from None


@asynccontextmanager
async def read_journals(
    broker: Broker, marks: Mapping[int, HighWaterMark | None]
) -> AsyncIterator[list[JournalReader]]:
    """Yield a reader for each partition's journal, up to its current end. Raise BrokerError.

    `marks` maps each partition to read to its high-water mark, or to None if that is unknown.
    """
    ends = {
        partition: await journal_end(broker, partition, mark) for partition, mark in marks.items()
    }
    async with AsyncExitStack() as stack:
        readers = []
        for partition, end in ends.items():
            consumer = await broker.consume(journal_stream(partition), after=None)
            stack.push_async_callback(consumer.close)
            readers.append(JournalReader(partition, end, consumer, marks[partition]))
        yield readers
