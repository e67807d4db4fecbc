"""Truncates journals in NATS once the backup has their oldest part, and scrubs the stored parts.

    retention exceeded ─▶ read the part from the backup ─▶ compare it with NATS ─▶ truncate

The backup service stores the parts. A partition's leader only reads them, which also proves that
writers can. NATS keeps a part's last message, which marks where the next part begins.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterable, MutableMapping, Sequence
from typing import Final

from contracts.chain import UnsupportedFormatError, tip_after
from contracts.partitions import partition_title
from contracts.slot_map import NEVER_SPLIT, SlotMap
from contracts.subjects import journal_stream
from infra.backup.archive import UNTRUNCATABLE, Archive, in_archive_thread
from infra.broker.port import Broker, BrokerError, Extent, FatalBrokerError, StoredMessage
from infra.broker.verifier import BrokenChainError
from infra.storage.integrity import Fault, count_fault

_log = logging.getLogger(__name__)

_PAUSE_S: Final = 10.0
"""Pause when nothing is due, or after an error. Each attempt may read several MB."""

_DAY_NS: Final = 86_400 * 10**9

_MINUTE_S: Final = 60


class Archiver:
    """Truncates the journals of the partitions that this process leads."""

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
        """Truncate the journals of the led partitions, one at a time, until cancelled."""
        while True:
            await self._broker.connected()
            if not any([await self.truncate_if_due(partition) for partition in led()]):
                await asyncio.sleep(_PAUSE_S)  # noqa: TID251  # journal size has to be polled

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
        """Drop a journal's oldest part if it exceeds retention, and return whether it did.

        After an error the part stays in NATS, and transfers are unaffected.
        """
        stream = journal_stream(partition)
        try:
            extent = await self._broker.extent(stream)
            if not extent.may_truncate and not self._journals:
                _log.warning("%s", UNTRUNCATABLE)
            self._journals[partition] = extent.archived_as
            is_due = extent.may_truncate and self._is_due(extent)
            is_truncated = is_due and await self._truncate(partition, extent)
        except (BrokerError, OSError) as error:
            message = f"NATS keeps the old part of {stream}: {str(error).removesuffix('.')}."
            if self._faults.get(stream) != message:
                _log.warning("%s: %s", partition_title(partition), message)
            self._faults[stream] = message
            return False
        self._faults.pop(stream, None)
        return is_truncated

    def _is_due(self, extent: Extent) -> bool:
        archive = self._archive
        if archive.keep_days and extent.span_ns < archive.keep_days * _DAY_NS:
            return False
        return extent.byte_count > archive.keep_bytes + archive.part_bytes

    async def _truncate(self, partition: int, extent: Extent) -> bool:
        """Return False if the backup has yet to get the oldest part. Raise BrokerError, OSError."""
        journal = extent.archived_as
        # NATS begins with a part's last message, or after a crash with an earlier one.
        stored = list(await self._archive.read(journal, extent.first))
        if extent.first > 1 and not stored:
            raise FatalBrokerError(
                f"the backup lacks message {extent.first}, with which NATS begins. Check"
                " EWALLET_BACKUP, and mount its disk"
            )
        if len(stored) == 1:
            stored += await self._archive.read(journal, extent.first + 1)
        if len(stored) <= 1:
            return False
        stream = journal_stream(partition)
        skips_messages = stored[0].sequence != extent.first
        if skips_messages or not await self._is_in_nats(stream, stored):
            raise FatalBrokerError(
                f"{self._archive.location}/{journal} has other messages than NATS between"
                f" {extent.first} and {stored[-1].sequence}. Keep both, and find out which is right"
                " with `ewallet verify`"
            )
        # The service may have died right after it renamed the part.
        await in_archive_thread(self._archive.location.sync, journal)
        await self._broker.truncate(stream, stored[-1].sequence)
        _log.info(
            "%s: its journal is archived up to %s", partition_title(partition), stored[-1].sequence
        )
        return True

    async def _is_in_nats(self, stream: str, stored: Sequence[StoredMessage]) -> bool:
        """Return whether NATS has exactly these messages."""
        for end in (stored[0], stored[-1]):  # so the consumer neither skips nor awaits any
            message = await self._broker.stored_message(stream, end.sequence)
            if message is None or message.without_note() != end:
                return False
        expected = deque(stored[1:])
        consumer = await self._broker.consume(stream, after=stored[0])
        try:
            async for messages in consumer:
                for message in messages:
                    if message.without_note() != expected.popleft():
                        return False
                    if not expected:
                        return True
                await asyncio.sleep(0)  # noqa: TID251  # yield to the partitions led here
        finally:
            await consumer.close()
        raise BrokerError("the journal's consumer was closed")
