"""Reads journal messages by stream sequence, from NATS or the archive, with read-ahead."""

from collections import OrderedDict
from typing import Final

from contracts.subjects import journal_stream
from infra.backup.archive import Archive, in_archive_thread
from infra.broker.port import Broker, BrokerError, StoredMessage

CACHE_BYTES_MAX: Final = 32 * 1_024 * 1_024

_READ_AHEAD_BYTES_MAX: Final = 2 * 1_024 * 1_024
"""How much of an archived part is kept, so that one partition's read doesn't evict the others'."""

_OVERHEAD_BYTES: Final = 300
"""Memory that a cached message takes besides its data."""


class JournalCache:
    """A FIFO cache that all partitions of a reader share. A batch's frame serves many pages."""

    def __init__(
        self, broker: Broker, archive: Archive | None = None, bytes_max: int = CACHE_BYTES_MAX
    ) -> None:
        self._broker = broker
        self._archive = archive
        self._bytes_max = bytes_max
        self._messages = OrderedDict[tuple[int, int], StoredMessage]()
        self._bytes = 0

    async def message(self, partition: int, sequence: int, last: int) -> StoredMessage:
        """Return a message that exists, and read ahead up to `last`. Raise BrokerError."""
        if cached := self._messages.get((partition, sequence)):
            return cached
        stream = journal_stream(partition)
        messages = await self._broker.stored_messages(stream, sequence, last)
        if not messages:
            raise BrokerError(f"Message {sequence} of {stream} can't be read now")
        kept = 0
        for message in messages:
            if kept > _READ_AHEAD_BYTES_MAX:
                break
            kept += _size(message)
            if (partition, message.sequence) not in self._messages:
                self._messages[partition, message.sequence] = message
                self._bytes += _size(message)
        while self._bytes > self._bytes_max and self._messages:
            self._bytes -= _size(self._messages.popitem(last=False)[1])
        return messages[0]

    async def fork(self, partition: int, at_ms: int) -> int:
        """See `Archive.fork`. Raise BrokerError."""
        if self._archive is None:
            return 0
        extent = await self._broker.extent(journal_stream(partition))
        return await in_archive_thread(self._archive.fork, extent.archived_as, at_ms)

    def clear(self) -> None:
        """Forget all messages, so that a repaired archive is read again."""
        self._messages.clear()
        self._bytes = 0


def _size(message: StoredMessage) -> int:
    return len(message.data) + _OVERHEAD_BYTES
