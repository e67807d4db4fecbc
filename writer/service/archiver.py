"""Journal archiving: moves the oldest part of each journal from NATS to the archive.

    retention exceeded ─▶ read the oldest part ─▶ store it in each location ─▶ truncate the stream

Only a partition's leader archives. The procedure is idempotent, so it may crash at any point: the
next leader reads the same part and finds it already stored. NATS keeps the part's last message,
which marks where the next part begins.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, MutableMapping
from typing import Final

from contracts.chain import UnsupportedFormatError, genesis, tip_after
from contracts.partitions import partition_title
from contracts.slot_map import NEVER_SPLIT, SlotMap
from contracts.subjects import journal_stream
from infra.backup.archive import PART_BYTES, Archive, in_archive_thread
from infra.broker.port import Broker, BrokerError, Extent, FatalBrokerError, StoredMessage
from infra.broker.verifier import BrokenChainError, ChainVerifier
from infra.storage.checked_file import CorruptFileError
from infra.storage.integrity import Fault, count_fault

_log = logging.getLogger(__name__)

_PAUSE_S: Final = 10.0
"""Pause when nothing is due, or after an error. Each attempt reads and writes several MB, so a full
disk must not cause a tight retry loop.
"""
_PART_BYTES_MAX: Final = 5 * PART_BYTES
"""Only unchained messages can make a part this large, and deposed leaders leave few of them."""

_PROBE: Final = "probe"
"""The key of its fault. Other keys are streams and messages."""

_DAY_NS: Final = 86_400 * 10**9

_MINUTE_S: Final = 60


class Archiver:
    """Archives and truncates the journals of the partitions that this process leads."""

    def __init__(
        self,
        broker: Broker,
        archive: Archive,
        faults: MutableMapping[str, str],
        slots: SlotMap = NEVER_SPLIT,
    ) -> None:
        """Keep an error message in `faults` for each journal that can't be truncated."""
        self._broker = broker
        self._archive = archive
        self._faults = faults
        self._slots = slots
        self._journals = dict[int, str]()
        """Partition → its journal's name in the archive, for every partition led here so far."""

    async def run(self, led: Callable[[], Iterable[int]]) -> None:
        """Archive the journals of the led partitions, one at a time, until cancelled."""
        if self._archive.has_bucket:
            await asyncio.gather(self.probe(), self._archive_forever(led))
        else:
            await self._archive_forever(led)

    async def _archive_forever(self, led: Callable[[], Iterable[int]]) -> None:
        while True:
            await self._broker.connected()
            if not any([await self.truncate_if_due(partition) for partition in led()]):
                await asyncio.sleep(_PAUSE_S)  # noqa: TID251  # journal size has to be polled

    async def probe(self) -> None:
        """Report a bucket that accepts no parts, until it does. The first may be due in months."""
        while fault := await in_archive_thread(self._archive.probe):
            if self._faults.get(_PROBE) != fault:
                _log.error("%s", fault)
            self._faults[_PROBE] = fault
            await asyncio.sleep(_PAUSE_S)  # noqa: TID251  # the bucket has to be polled
        self._faults.pop(_PROBE, None)

    async def check(self, now_ms: Callable[[], int]) -> None:
        """Scrub a few archived parts every minute, until cancelled. See `Archive.check`."""
        while True:
            await asyncio.sleep(_MINUTE_S)  # noqa: TID251  # bit rot is silent
            minute = now_ms() // (1_000 * _MINUTE_S)
            for partition, journal in sorted(self._journals.items()):
                try:
                    await self._check(partition, journal, minute)
                except (FatalBrokerError, UnsupportedFormatError) as loss:
                    _log.error("%s", loss)
                    count_fault(Fault.DAMAGED_JOURNAL)
                    self._faults[str(loss)] = str(loss)  # until this process ends
                except BrokerError as error:
                    _log.warning("%s: skipped a check of the archive: %s", journal, error)

    async def _check(self, partition: int, journal: str, minute: int) -> None:
        newest = await in_archive_thread(self._archive.check, journal, minute, self._slots)
        if newest is not None:
            in_nats = await self._broker.stored_message(journal_stream(partition), newest.sequence)
            if in_nats not in (None, newest):
                evidence = f"message {newest.sequence} differs between the archive and NATS"
                raise BrokenChainError(partition, tip_after(newest.data).sequence, evidence)

    async def truncate_if_due(self, partition: int) -> bool:
        """Archive a journal's oldest part if it exceeds retention, and return whether it did.

        After an error the part stays in NATS, and transfers are unaffected.
        """
        stream = journal_stream(partition)
        try:
            extent = await self._broker.extent(stream)
            self._journals[partition] = extent.archived_as
            is_due = self._is_due(extent)
            if is_due:
                await self._truncate(partition, stream, extent)
        except (BrokerError, CorruptFileError) as error:
            message = f"NATS keeps the old part of {stream}: {str(error).removesuffix('.')}."
            if self._faults.get(stream) != message:
                _log.warning("%s: %s", partition_title(partition), message)
            self._faults[stream] = message
            return False
        self._faults.pop(stream, None)
        return is_due

    def _is_due(self, extent: Extent) -> bool:
        if not extent.may_truncate:
            raise FatalBrokerError(
                "the wallet was created without EWALLET_ARCHIVE, so its journals can never be"
                " truncated. Unset it, or restore a backup with it"
            )
        archive = self._archive
        if archive.keep_days and extent.span_ns < archive.keep_days * _DAY_NS:
            return False
        return extent.byte_count > archive.keep_bytes + archive.part_bytes

    async def _truncate(self, partition: int, stream: str, extent: Extent) -> None:
        """Move the oldest part to the archive. Raise BrokerError or CorruptFileError."""
        archive, before = self._archive, None
        if extent.first > 1:
            # After a NATS crash the stream may begin in the middle of an archived part.
            archived = await in_archive_thread(archive.messages, extent.archived_as, extent.first)
            if not archived:
                raise FatalBrokerError(
                    f"the archive lacks message {extent.first}, with which NATS begins. Check"
                    " EWALLET_ARCHIVE, and mount its disks"
                )
            before = archived[-1]
        part = await self._next_part(partition, stream, before, extent.last)
        for location in archive.locations:
            try:
                await in_archive_thread(archive.store, location, extent.archived_as, part)
            except OSError as error:
                raise BrokerError(
                    f"{location} can't be used ({error.strerror}). Mount its disk, or free up space"
                ) from error
        await self._broker.truncate(stream, part[-1].sequence)
        _log.info(
            "%s: its journal is archived up to %s", partition_title(partition), part[-1].sequence
        )

    async def _next_part(
        self, partition: int, stream: str, before: StoredMessage | None, end: int
    ) -> list[StoredMessage]:
        """Return enough messages after `before` to fill a part, ending with a chained frame.

        `end` is the journal's last stream sequence. Raise FatalBrokerError if the hash chain is
        broken.
        """
        start = genesis(self._slots.ancestor_of(partition))
        tip = start if before is None else tip_after(before.data)
        chain = ChainVerifier(partition, tip, end=end)
        part, sizes = list[StoredMessage](), [0]  # sizes[n]: bytes of the first n messages
        consumer = await self._broker.consume(stream, after=before)
        try:
            async for messages in consumer:
                for message in messages:
                    part.append(message.without_note())
                    sizes.append(sizes[-1] + len(message.data))
                    for link in chain.verify(message):
                        count = link.message.sequence - part[0].sequence + 1
                        if self._archive.is_full(count, sizes[count]):
                            return part[:count]
                    if sizes[-1] > _PART_BYTES_MAX:
                        raise BrokenChainError(
                            partition, chain.tip.sequence, "nothing continues it"
                        )
                    await asyncio.sleep(0)  # noqa: TID251  # yield to the partitions led here
        finally:
            await consumer.close()
        raise BrokerError("the journal's consumer was closed")
