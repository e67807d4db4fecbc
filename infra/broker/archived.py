"""Reads journals whose old part is in the archive as if NATS had them whole.

archive: 1 … 48,213          a part ends with a message that NATS keeps as its first one,
NATS:         48,213 …       so sequence and time prove that both belong together
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from infra.broker.archive import Archive
from infra.broker.port import (
    Consumer,
    Extent,
    FatalBrokerError,
    JournalTruncatedError,
    StoredMessage,
)

_GROUP_MESSAGES: Final = 64


class ArchivedJournals(ABC):
    """The part of a broker that reads journals."""

    archive: Archive | None = None

    @abstractmethod
    async def extent(self, stream: str) -> Extent:
        """See the port."""

    @abstractmethod
    async def _follow(
        self, stream: str, *, after: StoredMessage | None, may_rewind: bool = False
    ) -> Consumer:
        """Follow a stream. Raise JournalTruncatedError if it begins later."""

    @abstractmethod
    async def _stored_message(self, stream: str, sequence: int) -> StoredMessage | None:
        """Return a message of a stream. Raise JournalTruncatedError if the stream begins later."""

    async def last_sequence(self, stream: str) -> int:
        """See the port."""
        return (await self.extent(stream)).last

    async def follow(
        self, stream: str, *, after: StoredMessage | None, may_rewind: bool = False
    ) -> Consumer:
        """See the port."""
        if self.archive is None or may_rewind:
            return await self._follow(stream, after=after, may_rewind=may_rewind)
        follow, archived = partial(self._follow, stream), partial(self._archived, stream)
        consumer = _ArchivedConsumer(follow, archived, after)
        with suppress(JournalTruncatedError):  # then the archive is read first
            await consumer.follow_stream()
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

    async def _archived(self, stream: str, first: int) -> Sequence[StoredMessage]:
        """Return some messages that NATS no longer has, from a sequence on; none if unknown."""
        extent = await self.extent(stream)
        if self.archive is None or first > extent.first:
            return ()
        return await asyncio.to_thread(self.archive.messages, extent.archived_as, first)


class _ArchivedConsumer:
    """See `Consumer`. Reads the archive while the stream lacks the next message."""

    def __init__(
        self,
        follow: Callable[..., Coroutine[Any, Any, Consumer]],
        archived: Callable[[int], Coroutine[Any, Any, Sequence[StoredMessage]]],
        after: StoredMessage | None,
    ) -> None:
        self._follow = follow
        self._archived = archived
        self._last = after
        self._consumer: Consumer | None = None
        """Reads the stream, None while the archive is read."""
        self._is_closed = False

    @property
    def backlog(self) -> int:
        """See the port."""
        return 0 if self._consumer is None else self._consumer.backlog

    async def close(self) -> None:
        """See the port."""
        self._is_closed = True
        await self._leave_stream()

    async def follow_stream(self) -> Consumer:
        """Follow the stream after the last message. Raise JournalTruncatedError if it lacks that."""
        self._consumer = await self._follow(after=self._last)
        return self._consumer

    async def __aiter__(self) -> AsyncIterator[list[StoredMessage]]:
        """See the port."""
        while not self._is_closed:
            try:
                async for messages in self._consumer or await self.follow_stream():
                    self._last = messages[-1]
                    yield messages
            except FatalBrokerError:
                await self._leave_stream()
                archived = await self._archived(
                    1 if self._last is None else self._last.sequence + 1
                )
                if not archived:
                    raise
                for at in range(0, len(archived), _GROUP_MESSAGES):
                    messages = list(archived[at : at + _GROUP_MESSAGES])
                    self._last = messages[-1]
                    yield messages
                    await asyncio.sleep(0)  # other tasks get their turn during a long catch-up

    async def _leave_stream(self) -> None:
        consumer, self._consumer = self._consumer, None
        if consumer is not None:
            await consumer.close()
