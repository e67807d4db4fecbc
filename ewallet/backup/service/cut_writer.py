"""Stores a wallet's cuts, and the parts that they need.

    find the newest stored cut ─▶ read on in NATS ─▶ store full parts ─▶ create the next cut

Every step only adds objects, each atomically, and a cut comes after the parts that it needs. So a
service may die at any point, and keeps no state of its own. Of several services only one creates
each number, and the others build on its cut.
"""

import logging
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import Final, NamedTuple, Self

from msgspec.structs import replace

from contracts.messages.frames import frame_hash
from contracts.partitions import partition_title
from contracts.subjects import API_KEYS_SUBJECT, journal_stream
from ewallet.backup.service.copier import DIVERGED, JournalCopier, journal_copier
from ewallet.backup.stored_cuts import IDLE_CUT_MS, Cut, SplitPlan, load_cut, store_cut
from infra.backup.archive import PART_BYTES, Archive, in_archive_thread
from infra.backup.locations import Location
from infra.backup.succession import confirm, why_stale
from infra.backup.timeline import BrokenSealError, cut_name, cut_numbers, timeline_of
from infra.broker.port import APPEND_S_MAX, Broker
from infra.broker.slot_map import read_cluster_version, read_slot_map
from infra.runtime.process import FatalError
from infra.runtime.wall_clock import unix_ms

_log = logging.getLogger(__name__)

_IN_FLIGHT_MS: Final = int(1_000 * APPEND_S_MAX)
"""A frame may be stored this long after its timestamp."""


class Limits(NamedTuple):
    """When a service stores what."""

    part_bytes: int = PART_BYTES
    increments: int = 300
    """A full cut follows this many incremental ones, which bounds a restore's requests."""
    increment_bytes: int = 4 * PART_BYTES
    """Or it follows this many bytes of them per journal, which bounds a restore's download."""
    idle_ms: int = IDLE_CUT_MS
    reads_in_bulk: bool = False
    """Whether to stop consuming between cuts. That saves a wake-up per frame, but takes a new
    consumer per cut, which in a cluster is a write to the Raft log.
    """


_LIMITS: Final = Limits()


class CutWriter:
    """Stores the cuts of one wallet in one location. Use it as an async context manager."""

    def __init__(
        self,
        broker: Broker,
        location: Location,
        secret: str,
        *,
        archive: Archive | None = None,
        data_dir: Path | None = None,
        limits: Limits = _LIMITS,
    ) -> None:
        """`archive` is the wallet's own. `data_dir` has high-water marks to check NATS against."""
        self.cut: Cut | None = None
        """The newest authentic cut that is known to be stored. Only `read_cut` has all messages."""
        self.covered_ms = 0
        """Unix ms. The location has all that was acknowledged until then. 0 while unknown."""
        self._broker = broker
        self._location = location
        self._secret = secret
        self._archive = archive
        self._data_dir = data_dir
        self._limits = limits
        self._stack = AsyncExitStack()
        self._copier: JournalCopier | None = None
        self._timeline = ""
        self._needs_full_cut = True
        """Whether the stored cuts may be damaged. A new service has not read them."""
        self._planned: Cut | None = None
        self._increment_bytes = 0
        self._oldest_kept = 0
        """The number of the cut before which `prune` may delete, or 0 if it has nothing to do."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._close_copier()

    async def advance(self) -> bool:
        """Bring the location up to the present. Return False if another service was faster.

        Raise the errors of `JournalCopier.advance`. It may be called again after any of them.
        """
        try:
            return await self._advance()
        except BaseException:
            await self._close_copier()
            raise

    def plan(self, split: SplitPlan) -> None:
        """Add a split to the next cuts, for as long as the journals end where `cut` has them."""
        self._planned = replace(self.cut, split=split) if self.cut else None

    async def prune(self) -> None:
        """Delete superseded cuts. It may run concurrently with `advance`. Raise OSError.

        The previous full cut and its increments stay, because a restore may be reading them. After
        an error, nothing is tried until the next full cut.
        """
        timeline = self._timeline
        oldest_kept, self._oldest_kept = self._oldest_kept, 0
        if oldest_kept <= 1:
            return
        # Without the permission, fail before a listing that would grow for ever.
        await in_archive_thread(self._location.delete, cut_name(timeline, oldest_kept - 1))
        for number in await in_archive_thread(cut_numbers, self._location, timeline):
            if number < oldest_kept:
                await in_archive_thread(self._location.delete, cut_name(timeline, number))

    async def _advance(self) -> bool:
        slots = await read_slot_map(self._broker)
        if self._copier is None:
            await self._find_timeline()
        number = await self._find_newest_cut() + 1
        if self._copier is None:
            if self.cut:  # NATS may have been replaced by an older copy during the interruption
                await self._check_nats_has(self.cut)
            target = Archive(self._location, part_bytes=self._limits.part_bytes)
            opening = journal_copier(self._broker, target, slots, self._archive, self._data_dir)
            self._copier = await self._stack.enter_async_context(opening)
        taken_ms = unix_ms()
        journals = await self._copier.advance()
        if self._limits.reads_in_bulk:
            await self._copier.pause()
        cut = Cut(
            number,
            base=number,
            slots=slots,
            cluster_version=await read_cluster_version(self._broker),  # not older than any frame
            taken_ms=taken_ms,
            complete_ms=self._copier.complete_ms(taken_ms - _IN_FLIGHT_MS),
            journals=journals,
        )
        cut = await self._with_split(cut)
        if self.cut:
            self._check_extends(cut, self.cut)
        if self._is_due(cut):
            try:
                await self._store(cut)
            except FileExistsError:
                return False
        self.covered_ms = taken_ms
        return True

    async def _with_split(self, cut: Cut) -> Cut:
        planned = self._planned or self.cut
        if planned is None or planned.split is None or planned.tips != cut.tips:
            return cut
        keys = await self._broker.value(API_KEYS_SUBJECT)  # `ewallet keys` needs no writer
        api_keys = keys.data.decode() if keys else ""
        return replace(cut, split=replace(planned.split, api_keys=api_keys))

    async def _find_timeline(self) -> None:
        """Start over if the wallet has been restored or split into the same servers."""
        timeline = timeline_of((await self._broker.extent(journal_stream(0))).archived_as)
        if timeline != self._timeline:
            _log.info("Backing up to %s, as timeline %s.", self._location, timeline)
            self._timeline = timeline
            self._oldest_kept = 0
            self.cut = None

    async def _find_newest_cut(self) -> int:
        """Adopt what other services have stored, and return the highest number in use, or 0."""
        known = self.cut
        after = known.base - 1 if known else 0
        numbers = await in_archive_thread(cut_numbers, self._location, self._timeline, after)
        newest = max(numbers, default=0)
        if known is None or newest != known.number:
            await self._adopt(numbers)
        if known and self.cut and self.cut.base > known.number:
            self._needs_full_cut = False  # another service has just stored one
        is_lost = known is not None and newest < known.number
        has_gap = self.cut and not set(numbers).issuperset(range(self.cut.base, self.cut.number))
        if is_lost or has_gap:
            _log.warning("Cuts have vanished from %s. Storing a full one.", self._location)
            self._needs_full_cut = True
            await self._close_copier()  # parts may have vanished too
        return max(newest, known.number if known else 0)

    async def _adopt(self, numbers: list[int]) -> None:
        """Build on the newest of these cuts, unless it is unusable or ahead of NATS."""
        cut, is_usable = await in_archive_thread(self._load_newest, numbers)
        if cut:
            await self._check_nats_has(cut)
        self.cut = cut if is_usable else None
        if self.cut:
            self.covered_ms = max(self.covered_ms, self.cut.taken_ms)

    def _load_newest(self, numbers: list[int]) -> tuple[Cut | None, bool]:
        """Return the newest undamaged cut, and whether it is authentic and the very newest."""
        if not numbers:
            return None, False
        try:
            return load_cut(self._location, self._timeline, numbers[-1], self._secret), True
        except BrokenSealError as error:
            _log.error(
                "%s/%s. A full cut will supersede it. Make sure that this service has the secret"
                " that you keep for a restore.",
                self._location,
                error,
            )
        for number in reversed(numbers):
            with suppress(BrokenSealError):
                return load_cut(self._location, self._timeline, number, None), False
        return None, False

    async def _check_nats_has(self, cut: Cut) -> None:
        for partition, journal in cut.journals.items():
            if journal.stream_sequence:
                stream = journal_stream(partition)
                message = await self._broker.stored_message(stream, journal.stream_sequence)
                if message is None or frame_hash(message.data) != journal.tip.hash:
                    raise self._ahead_error(partition, cut)

    def _check_extends(self, cut: Cut, previous: Cut) -> None:
        for partition, journal in previous.journals.items():
            if cut.journals[partition].stream_sequence < journal.stream_sequence:
                raise self._ahead_error(partition, previous)

    def _is_due(self, cut: Cut) -> bool:
        previous = self.cut
        if previous is None or self._needs_full_cut:
            return True
        if cut.cluster_version != previous.cluster_version or cut.split != previous.split:
            return True
        if cut.taken_ms >= previous.taken_ms + self._limits.idle_ms:
            return True
        return cut.tips != previous.tips

    async def _store(self, cut: Cut) -> None:
        if cut.number == 1:  # it puts the timeline's claim into effect
            reason = await in_archive_thread(why_stale, self._location, cut.timeline, self._secret)
            if reason:
                raise FatalError(reason)
        previous = self.cut
        if previous and self._may_build_on(previous):
            cut = replace(cut.since(previous), base=previous.base)
        await in_archive_thread(store_cut, self._location, cut, self._secret)
        self.cut = cut
        if cut.base == cut.number:
            await in_archive_thread(confirm, self._location, cut.timeline, self._secret)
            self._needs_full_cut = False
            self._increment_bytes = 0
            self._oldest_kept = previous.base if previous else 0
        else:
            for journal in cut.journals.values():
                self._increment_bytes += sum(len(each.data) for each in journal.messages)

    def _may_build_on(self, previous: Cut) -> bool:
        if self._needs_full_cut or previous.number - previous.base >= self._limits.increments:
            return False
        return self._increment_bytes < self._limits.increment_bytes * len(previous.journals)

    async def _close_copier(self) -> None:
        self._copier = None
        await self._stack.aclose()

    def _ahead_error(self, partition: int, cut: Cut) -> FatalError:
        return FatalError(
            f"{partition_title(partition)}: NATS lacks events up to sequence"
            f" {cut.journals[partition].tip.sequence}, which"
            f" {self._location}/{cut_name(cut.timeline, cut.number)} has. The backup is left as it"
            f" is. {DIVERGED}"
        )
