"""Truncates journals in NATS once the backup has their oldest part, and scrubs the stored parts.

    retention exceeded ─▶ read the part from the backup ─▶ compare it with NATS
                       ─▶ find it in the local snapshots of all running processes ─▶ truncate

The backup service stores the parts. A partition's leader only reads them, which also proves that
writers can. NATS keeps a part's last message, which marks where the next part begins.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, MutableMapping, Sequence
from math import inf
from typing import Final

from contracts.chain import UnsupportedFormatError, tip_after
from contracts.partitions import COORDINATOR, partition_title
from contracts.slot_map import NEVER_SPLIT, SlotMap
from contracts.subjects import journal_stream
from infra.backup.archive import UNTRUNCATABLE, Archive, in_archive_thread
from infra.backup.base import ADVICE, journal_base
from infra.broker.port import Broker, BrokerError, Extent, FatalBrokerError, StoredMessage
from infra.broker.verifier import BrokenChainError
from infra.runtime.backup_check import wallet_base
from infra.runtime.local_snapshots import collect_positions
from infra.storage.integrity import Fault, count_fault

_log = logging.getLogger(__name__)

_PAUSE_S: Final = 10.0
"""Pause when nothing is due, or after an error. Each attempt may read several MB."""

_DAY_NS: Final = 86_400 * 10**9

_MINUTE_S: Final = 60


class OldestSnapshots:
    """Knows how far the snapshots of all running writers and readers reach."""

    def __init__(self, broker: Broker, own: Callable[[int], int]) -> None:
        """`own` returns the stream sequence of this process's snapshot of a partition."""
        self._broker = broker
        self._own = own
        self._oldest: dict[int, float] = {}
        """By partition, the lowest stream sequence that the processes last reported."""
        self._expiries_s: dict[int, float] = {}
        """When `_oldest` expires. Caching it saves a busy journal a request for each part."""

    async def include(self, partition: int, stream_sequence: int, journal_bytes: int) -> bool:
        """Return whether all snapshots include a frame. Ask for new ones if not."""
        now_s = asyncio.get_running_loop().time()
        is_known = now_s < self._expiries_s.get(partition, -inf)
        if not is_known or self._oldest[partition] < stream_sequence:
            request = partition, stream_sequence, journal_bytes
            collections = [collect_positions(self._broker, "writer", *request)]
            if partition != COORDINATOR:
                collections.append(collect_positions(self._broker, "reader", *request))
            positions = [each for found in await asyncio.gather(*collections) for each in found]
            self._oldest[partition] = min((each.stream_sequence for each in positions), default=inf)
            self._expiries_s[partition] = now_s + _PAUSE_S
        # This process is never absent, even if its own response was late.
        return min(self._oldest[partition], self._own(partition)) >= stream_sequence


class Archiver:
    """Truncates the journals of the partitions that this process leads."""

    def __init__(
        self,
        broker: Broker,
        archive: Archive,
        faults: MutableMapping[str, str],
        slots: SlotMap = NEVER_SPLIT,
        *,
        secret: str | None = None,
        is_in_snapshots: Callable[[int, int, int], Awaitable[bool]] | None = None,
    ) -> None:
        """Keep an error message in `faults` for each journal that can't be truncated.

        `secret` is the backup's. `is_in_snapshots` is `OldestSnapshots.include`.
        """
        self._secret = secret
        self._is_in_snapshots = is_in_snapshots
        self._first_parts: dict[int, int] = {}
        """Each `JournalBase.first_part`. It is read only when the scrub fails."""
        self._losses: dict[str, tuple[int, int]] = {}
        """Each loss that the scrub has found → its partition, and `first_part` at that time."""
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
                    await self._scrub(partition, journal, minute)
                except (BrokerError, OSError) as error:
                    _log.warning("%s: skipped a check of the archive: %s", journal, error)

    async def _scrub(self, partition: int, journal: str, minute: int) -> None:
        """Report a loss until this process ends, or until a new base makes it harmless."""
        known = [loss for loss, (of, _) in self._losses.items() if of == partition]
        if known:
            first_part = await self._refresh_first_part(partition)
            for loss in known:
                if self._losses[loss] != (partition, first_part):
                    del self._losses[loss], self._faults[loss]
        while True:
            first_part = self._first_parts.get(partition, 1)
            try:
                await self._check(partition, journal, minute, first_part)
            except (FatalBrokerError, UnsupportedFormatError) as loss:
                if await self._refresh_first_part(partition) != first_part:
                    continue
                _log.error("%s", loss)
                count_fault(Fault.DAMAGED_JOURNAL)
                self._faults[str(loss)] = str(loss)
                self._losses[str(loss)] = partition, first_part
            return

    async def _refresh_first_part(self, partition: int) -> int:
        base = await wallet_base(self._broker, self._archive.location, self._secret)
        self._first_parts[partition] = journal_base(base, partition).first_part
        return self._first_parts[partition]

    async def _check(self, partition: int, journal: str, minute: int, first_part: int) -> None:
        check = self._archive.check
        newest = await in_archive_thread(check, journal, minute, self._slots, first_part)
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
            if not (extent.may_truncate or self._archive.keeps_all or self._journals):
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
        if archive.keeps_all:
            return False
        if archive.keep_days and extent.span_ns < archive.keep_days * _DAY_NS:
            return False
        return extent.byte_count > archive.keep_bytes + archive.part_bytes

    async def _truncate(self, partition: int, extent: Extent) -> bool:
        """Return False if the backup or a local snapshot has yet to get the oldest part.

        Raise BrokerError or OSError.
        """
        journal = extent.archived_as
        # NATS begins with a part's last message, or after a crash with an earlier one.
        stored = list(await self._archive.read(journal, extent.first))
        if extent.first > 1 and not stored:
            raise FatalBrokerError(
                f"the backup lacks message {extent.first}, with which NATS begins. Check"
                f" EWALLET_BACKUP, and mount its disk. {ADVICE}"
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
        bound = partition, stored[-1].sequence, extent.byte_count
        if self._is_in_snapshots and not await self._is_in_snapshots(*bound):
            return False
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
