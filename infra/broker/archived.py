"""Reads truncated journals transparently, from the archive first and then from NATS.

The last message that is read from the archive is also the first one in NATS. Its sequence and
timestamp must match, which proves that both parts belong to the same journal:

    archive: 1 … 48,213
    NATS:        48,213 …
"""

import asyncio
import logging
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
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
"""How many messages `stored_messages` reads from NATS if the first has at most `_SMALL_BYTES`. The
number is low because each of the others may still have 1 MiB.
"""
_SMALL_BYTES: Final = 64 * 1_024


class JournalArchive(Protocol):
    """The store of the messages that were truncated from NATS."""

    async def read(self, journal: str, first: int) -> Sequence[StoredMessage]:
        """Return some messages from stream sequence `first` on, or none if the archive ends before.

        `journal` is an `Extent.archived_as`. Raise ArchiveUnavailableError if the storage fails,
        and FatalBrokerError if the part is corrupt.
        """


class ArchivedJournals(ABC):
    """The journal-reading half of a broker, which falls back to the archive."""

    archive: JournalArchive | None = None
    waits_for_archive = False
    """Whether reads retry instead of raising ArchiveUnavailableError, and whether a consumer that
    has finished the archive retries until NATS responds. Services wait, so that their other
    partitions keep running. Commands fail instead.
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
        """Consume a stream in NATS. Raise JournalTruncatedError if `after` was truncated."""

    @abstractmethod
    async def _stored_message(self, stream: str, sequence: int) -> StoredMessage | None:
        """Return one message from NATS. Raise JournalTruncatedError if it was truncated."""

    async def last_sequence(self, stream: str) -> int:
        """See the port."""
        return (await self.extent(stream)).last

    async def consume(
        self, stream: str, *, after: StoredMessage | None, may_rewind: bool = False
    ) -> Consumer:
        """See the port."""
        if self.archive is None or may_rewind:
            return await self._consume(stream, after=after, may_rewind=may_rewind)
        consumer = _ArchivedConsumer(
            consume=partial(self._consume, stream),
            archived=partial(self._archived, stream),
            after=after,
            waits=self.waits_for_archive,
        )
        # If NATS no longer has the starting point, the iteration begins in the archive.
        with suppress(JournalTruncatedError):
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
        if head is None:
            return []
        if len(head.data) > _SMALL_BYTES:
            return [head]
        later_sequences = range(first + 1, min(first + _PIPELINED_MESSAGES, last + 1))
        reads = [self._stored_message(stream, sequence) for sequence in later_sequences]
        consecutive = [head]
        for message in await asyncio.gather(*reads):
            if message is None:
                break
            consecutive.append(message)
        return consecutive

    async def truncated_messages(self, stream: str, first: int) -> Sequence[StoredMessage]:
        """See the port."""
        extent = await self.extent(stream)
        truncated_count = extent.first - first
        if truncated_count > 0:
            messages = await self._archived(stream, first)
            if messages:
                return messages[:truncated_count]
        raise JournalTruncatedError(stream)

    async def _archived(self, stream: str, first: int) -> Sequence[StoredMessage]:
        """Return archived messages from sequence `first` on, at most up to the first in NATS."""
        extent = await self.extent(stream)
        if self.archive is None or first > extent.first:
            return ()
        last_logged = ""
        while True:
            try:
                messages = await self.archive.read(extent.archived_as, first)
                return messages[: extent.first - first + 1]
            except ArchiveUnavailableError as error:
                if not self.waits_for_archive:
                    raise
                if str(error) != last_logged:
                    last_logged = str(error)
                    _log.warning("waiting for the archive of %s: %s", stream, last_logged)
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
        """`consume` opens a consumer in NATS, and `archived` reads from a stream sequence on.

        For `waits`, see `ArchivedJournals.waits_for_archive`.
        """
        self._waits = waits
        self._consume = consume
        self._archived = archived
        self._last = after
        """The last message that was yielded, from either source."""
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
        """Consume the stream after the last message read.

        Raise JournalTruncatedError if NATS no longer has that message.
        """
        self._consumer = await self._consume(after=self._last)
        return self._consumer

    async def __aiter__(self) -> AsyncIterator[list[StoredMessage]]:
        """See the port."""
        last_logged = ""
        while not self._is_closed:
            try:
                consumer = self._consumer
                if consumer is None:
                    consumer = await self.consume_stream()
                async for messages in consumer:
                    self._last = messages[-1]
                    yield messages
            except NoResponseError as error:
                # Writers create the consumers of readers, so a reader gets none until one runs.
                if self._consumer is not None or not self._waits:
                    raise
                if str(error) != last_logged:
                    last_logged = str(error)
                    _log.warning("waiting for a writer or for NATS: %s", error)
                await asyncio.sleep(_RETRY_S)
            except FatalBrokerError:
                # NATS lacks the next message. Yield what one read of the archive returns, and then
                # try NATS again. The error stands only if the archive lacks the message too.
                await self._leave_stream()
                archived = await self._archived(self._next_sequence)
                if not archived:
                    raise
                for start in range(0, len(archived), _CHUNK_MESSAGES):
                    messages = list(archived[start : start + _CHUNK_MESSAGES])
                    self._last = messages[-1]
                    yield messages
                    await asyncio.sleep(0)  # let other tasks run during a long catch-up

    @property
    def _next_sequence(self) -> int:
        return 1 if self._last is None else self._last.sequence + 1

    async def _leave_stream(self) -> None:
        consumer = self._consumer
        self._consumer = None
        if consumer is not None:
            await consumer.close()
