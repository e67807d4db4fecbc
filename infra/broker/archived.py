"""Reads truncated journals transparently, from the archive first and then from NATS.

archive: 1 … 48,213          the last archived message is also the first one in NATS,
NATS:         48,213 …       so its sequence and timestamp prove that the two belong together
"""

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from itertools import takewhile
from typing import Any, Final, Protocol

from infra.broker.port import (
    ArchiveUnavailableError,
    Consumer,
    Extent,
    FatalBrokerError,
    JournalTruncatedError,
    NoResponseError,
    StoredMessage,
)

_log = logging.getLogger(__name__)

_CHUNK_MESSAGES: Final = 64
_RETRY_S: Final = 1.0

_PIPELINED_MESSAGES: Final = 8
"""Messages that one read requests from NATS, if the first one is small. Any may have 1 MiB."""
_SMALL_BYTES: Final = 64 * 1_024


class JournalArchive(Protocol):
    """Where the messages are that NATS has truncated."""

    async def read(self, journal: str, first: int) -> Sequence[StoredMessage]:
        """Return some messages from stream sequence `first` on, or none if it ends before.

        `journal` is an `Extent.archived_as`. Raise ArchiveUnavailableError or FatalBrokerError.
        """


class ArchivedJournals(ABC):
    """The journal-reading half of a broker, which falls back to the archive."""

    archive: JournalArchive | None = None
    waits_for_archive = False
    """Whether reads retry instead of raising ArchiveUnavailableError. Services wait, so that their
    other partitions go on; commands fail. The same goes for a consumer at the archive's end.
    """

    @property
    def has_archive(self) -> bool:
        """See the port."""
        return self.archive is not None

    @abstractmethod
    async def extent(self, stream: str) -> Extent:
        """See the port."""

    @abstractmethod
    async def _consume(
        self, stream: str, *, after: StoredMessage | None, may_rewind: bool = False
    ) -> Consumer:
        """Consume a stream. Raise JournalTruncatedError if it starts after `after`."""

    @abstractmethod
    async def _stored_message(self, stream: str, sequence: int) -> StoredMessage | None:
        """Return one message. Raise JournalTruncatedError if the stream starts after it."""

    async def last_sequence(self, stream: str) -> int:
        """See the port."""
        return (await self.extent(stream)).last

    async def consume(
        self, stream: str, *, after: StoredMessage | None, may_rewind: bool = False
    ) -> Consumer:
        """See the port."""
        if self.archive is None or may_rewind:
            return await self._consume(stream, after=after, may_rewind=may_rewind)
        consume, archived = partial(self._consume, stream), partial(self._archived, stream)
        consumer = _ArchivedConsumer(consume, archived, after, waits=self.waits_for_archive)
        with suppress(JournalTruncatedError):  # then the archive is read first
            await consumer.consume_stream()
        return consumer

    async def stored_message(self, stream: str, sequence: int) -> StoredMessage | None:
        """See the port."""
        try:
            return await self._stored_message(stream, sequence)
        except JournalTruncatedError:
            archived = await self._archived(stream, sequence)
            if not archived:
                raise
            return archived[0]

    async def stored_messages(self, stream: str, first: int, last: int) -> Sequence[StoredMessage]:
        """See the port."""
        head = await self._stored_message(stream, first)
        if head is None or len(head.data) > _SMALL_BYTES:
            return [] if head is None else [head]
        later = range(first + 1, min(first + _PIPELINED_MESSAGES, last + 1))
        rest = await asyncio.gather(*(self._stored_message(stream, each) for each in later))
        return [head, *filter(None, takewhile(bool, rest))]

    async def truncated_messages(self, stream: str, first: int) -> Sequence[StoredMessage]:
        """See the port."""
        count = (await self.extent(stream)).first - first
        if count > 0 and (messages := await self._archived(stream, first)):
            return messages[:count]
        raise JournalTruncatedError(stream)

    async def _archived(self, stream: str, first: int) -> Sequence[StoredMessage]:
        """Return archived messages from sequence `first` on, at most up to the first in NATS."""
        extent = await self.extent(stream)
        if self.archive is None or first > extent.first:
            return ()
        while True:
            try:
                messages = await self.archive.read(extent.archived_as, first)
                return messages[: extent.first - first + 1]
            except ArchiveUnavailableError:  # the location has logged it
                if not self.waits_for_archive:
                    raise
            await asyncio.sleep(_RETRY_S)


class _ArchivedConsumer:
    """A `Consumer` that reads from the archive while the stream lacks the next message."""

    def __init__(
        self,
        consume: Callable[..., Coroutine[Any, Any, Consumer]],
        archived: Callable[[int], Coroutine[Any, Any, Sequence[StoredMessage]]],
        after: StoredMessage | None,
        *,
        waits: bool,
    ) -> None:
        self._waits = waits
        self._consume = consume
        self._archived = archived
        self._last = after
        self._consumer: Consumer | None = None
        """The stream's consumer, or None while reading from the archive."""
        self._is_closed = False

    @property
    def backlog(self) -> int:
        """See the port."""
        return 0 if self._consumer is None else self._consumer.backlog

    @property
    def reads_archive(self) -> bool:
        """See the port."""
        return self._consumer is None

    async def close(self) -> None:
        """See the port."""
        self._is_closed = True
        await self._leave_stream()

    async def consume_stream(self) -> Consumer:
        """Consume the stream after the last message read. Raise JournalTruncatedError."""
        self._consumer = await self._consume(after=self._last)
        return self._consumer

    async def __aiter__(self) -> AsyncIterator[list[StoredMessage]]:
        """See the port."""
        logged = ""
        while not self._is_closed:
            try:
                async for messages in self._consumer or await self.consume_stream():
                    self._last = messages[-1]
                    yield messages
            except NoResponseError as error:  # a reader gets no consumer until a writer runs
                if self._consumer or not self._waits:
                    raise
                if str(error) != logged:
                    logged = str(error)
                    _log.warning("waiting for a writer or for NATS: %s", error)
                await asyncio.sleep(_RETRY_S)
            except FatalBrokerError:
                await self._leave_stream()
                archived = await self._archived(
                    1 if self._last is None else self._last.sequence + 1
                )
                if not archived:
                    raise
                for at in range(0, len(archived), _CHUNK_MESSAGES):
                    messages = list(archived[at : at + _CHUNK_MESSAGES])
                    self._last = messages[-1]
                    yield messages
                    await asyncio.sleep(0)  # let other tasks run during a long catch-up

    async def _leave_stream(self) -> None:
        consumer, self._consumer = self._consumer, None
        if consumer is not None:
            await consumer.close()
