"""Moves the old part of each journal from NATS to the archive.

    NATS has too much ─▶ read the oldest part ─▶ store it in both folders ─▶ delete it in NATS

Only the leader of a partition does this. It may die at any moment: the next leader reads the same part,
and finds it stored. NATS keeps the last message of the part, so the next part begins after it.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, MutableMapping
from typing import Final

from contracts.chain import UnsupportedFormatError, genesis, tip_after
from contracts.partitions import partition_title
from contracts.subjects import journal_stream
from infra.broker.archive import PART_BYTES, Archive
from infra.broker.port import Broker, BrokerError, Extent, FatalBrokerError, StoredMessage
from infra.broker.verifier import BrokenChainError, ChainVerifier
from infra.storage.checked_file import CorruptFileError

_log = logging.getLogger(__name__)

_PAUSE_S: Final = 10.0
"""Pause while there is nothing to move, or after a fault. Each try reads and writes some MB, so a
full disk must not cause many."""
_PART_BYTES_MAX: Final = 5 * PART_BYTES
"""Only messages that don't count can make a part this large, and deposed writers leave few."""

_DAY_NS: Final = 86_400 * 10**9

_MINUTE_S: Final = 60


class Archiver:
    """Keeps the journals short that this process leads."""

    def __init__(self, broker: Broker, archive: Archive, faults: MutableMapping[str, str]) -> None:
        """Keep a sentence in `faults` for each journal that can't be shortened."""
        self._broker = broker
        self._archive = archive
        self._faults = faults
        self._journals = dict[int, str]()
        """The partitions that were led here, with their journals' names in the archive."""

    async def run(self, led: Callable[[], Iterable[int]]) -> None:
        """Shorten the journals of the led partitions, one after the other, until cancelled."""
        while True:
            await self._broker.connected()
            if not any([await self.truncate_if_due(partition) for partition in led()]):
                await asyncio.sleep(_PAUSE_S)  # noqa: TID251  # nothing tells how long journals are

    async def check(self, now_ms: Callable[[], int]) -> None:
        """Check some archived parts each minute, until cancelled. See `Archive.check`."""
        while True:
            await asyncio.sleep(_MINUTE_S)  # noqa: TID251  # disks don't tell that they rot
            minute = now_ms() // (1_000 * _MINUTE_S)
            for partition, journal in sorted(self._journals.items()):
                try:
                    await self._check(partition, journal, minute)
                except (FatalBrokerError, UnsupportedFormatError) as loss:
                    _log.error("%s", loss)
                    self._faults[str(loss)] = str(loss)  # until this process ends
                except BrokerError as fault:
                    _log.warning("%s is not compared with NATS this time: %s", journal, fault)

    async def _check(self, partition: int, journal: str, minute: int) -> None:
        newest = await asyncio.to_thread(self._archive.check, journal, minute)
        if newest is not None:
            in_nats = await self._broker.stored_message(journal_stream(partition), newest.sequence)
            if in_nats not in (None, newest):
                evidence = f"message {newest.sequence} differs between the archive and NATS"
                raise BrokenChainError(partition, tip_after(newest.data).sequence, evidence)

    async def truncate_if_due(self, partition: int) -> bool:
        """Move a journal's oldest part if NATS has too much, and return whether that was done.

        After a fault NATS keeps that part, and the wallet still works.
        """
        stream = journal_stream(partition)
        try:
            extent = await self._broker.extent(stream)
            self._journals[partition] = extent.archived_as
            is_due = self._is_due(extent)
            if is_due:
                await self._truncate(partition, stream, extent)
        except (BrokerError, CorruptFileError) as fault:
            sentence = f"NATS keeps the old part of {stream}: {str(fault).removesuffix('.')}."
            if self._faults.get(stream) != sentence:
                _log.warning("%s: %s", partition_title(partition), sentence)
            self._faults[stream] = sentence
            return False
        self._faults.pop(stream, None)
        return is_due

    def _is_due(self, extent: Extent) -> bool:
        if not extent.may_truncate:
            raise FatalBrokerError(
                "the wallet was made without EWALLET_ARCHIVE, so its journals are kept whole for"
                " ever. Unset it, or restore a backup with it"
            )
        archive = self._archive
        if archive.keep_days and extent.covers_ns < archive.keep_days * _DAY_NS:
            return False
        return extent.byte_count > archive.keep_bytes + archive.part_bytes

    async def _truncate(self, partition: int, stream: str, extent: Extent) -> None:
        """Move the oldest part to the archive. Raise BrokerError or Damaged."""
        archive, before = self._archive, None
        if extent.first > 1:
            # After the death of NATS the stream may begin in the middle of an archived part.
            archived = await asyncio.to_thread(archive.messages, extent.archived_as, extent.first)
            if not archived:
                raise FatalBrokerError(
                    f"the archive lacks message {extent.first}, with which NATS begins. Mount the"
                    " disks of EWALLET_ARCHIVE"
                )
            before = archived[-1]
        part = await self._next_part(partition, stream, before, extent.last)
        for folder in archive.folders:
            try:
                await asyncio.to_thread(archive.store, folder, extent.archived_as, part)
            except OSError as fault:
                raise BrokerError(
                    f"{folder} can't be used ({fault.strerror}). Mount its disk, or make room there"
                ) from fault
        await self._broker.truncate(stream, part[-1].sequence)
        _log.info(
            "%s: its journal is archived up to %s", partition_title(partition), part[-1].sequence
        )

    async def _next_part(
        self, partition: int, stream: str, before: StoredMessage | None, end: int
    ) -> list[StoredMessage]:
        """Return the messages after `before` that fill a part. The last one is a frame that counts.

        `end` is the journal's last stream sequence. Raise FatalBrokerError if the hash chain is broken.
        """
        tip = genesis(partition) if before is None else tip_after(before.data)
        chain, part_bytes = ChainVerifier(partition, tip, end=end), self._archive.part_bytes
        part, sizes = list[StoredMessage](), [0]  # sizes[n]: bytes of the first n messages
        consumer = await self._broker.follow(stream, after=before)
        try:
            async for messages in consumer:
                for message in messages:
                    part.append(message)
                    sizes.append(sizes[-1] + len(message.data))
                    for link in chain.verify(message):
                        count = link.message.sequence - part[0].sequence + 1
                        if sizes[count] >= part_bytes and count > 1:
                            return part[:count]
                    if sizes[-1] > _PART_BYTES_MAX:
                        raise BrokenChainError(
                            partition, chain.tip.sequence, "nothing continues it"
                        )
                    await asyncio.sleep(0)  # noqa: TID251  # partitions that are led here go first
        finally:
            await consumer.close()
        raise BrokerError("it is no longer followed")
