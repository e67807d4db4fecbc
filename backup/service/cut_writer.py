"""Stores a wallet's cuts, and the parts that they need.

    find the newest stored cut ─▶ read on in NATS ─▶ store full parts ─▶ create the next cut

Every step stores whole objects, atomically, and a cut comes after the files that it needs. So a
service may die at any point, and needs no state of its own. Of several services only one creates
each number, and the others build on its cut, unless it is from another copy of their data folder.
"""

import logging
from collections.abc import Callable, Collection
from contextlib import AsyncExitStack, suppress
from pathlib import Path
from typing import ClassVar, Final, Self

from msgspec.structs import replace

from backup.history.fence import close_predecessors
from backup.history.stored_cuts import Cut, SplitPlan, load_cut, store_cut
from backup.service.copier import (
    COPY_ERRORS,
    DIVERGED,
    Ends,
    JournalCopier,
    PartEnds,
    copy_to_cut,
    journal_copier,
)
from backup.service.copier_client import GroupCopiers
from backup.service.limits import CutLimits
from backup.service.pruner import prune_cuts
from backup.service.stall_timeout import StallTimeout
from contracts.partitions import all_partitions, partition_title
from contracts.slot_map import SlotMap
from contracts.subjects import API_KEYS_SUBJECT, journal_stream
from infra.backup.archive import Archive, in_archive_thread
from infra.backup.cut_counter import CutCount, CutCounter
from infra.backup.locations import Bucket, Location, existing
from infra.backup.succession import (
    closed_message,
    closer_of,
    confirm,
    is_confirmed,
    superseded_by,
    why_foreign,
    why_stale,
    why_superseded,
)
from infra.backup.timeline import (
    CUT_NUMBER_MAX,
    BrokenSealError,
    cut_name,
    cut_numbers,
    tail_name,
    timeline_of,
)
from infra.broker.authentication import has_authentication
from infra.broker.high_water_mark import HighWaterMark
from infra.broker.port import APPEND_S_MAX, Broker
from infra.broker.restore_record import read_restore_record
from infra.broker.slot_map import read_cluster_version, read_slot_map
from infra.fail_stop import abort_unless
from infra.recovery.divergence import left_behind_message, why_left_behind
from infra.recovery.journal_check import JournalMismatchError, check_mark, checked_mark
from infra.runtime.cluster_version import read_compatible_version
from infra.runtime.process import EXPECTED_ERRORS, FatalError
from infra.runtime.random_ids import IdSource, random_id
from infra.runtime.wall_clock import unix_ms
from infra.storage.s3_errors import NoConditionalWritesError

_log = logging.getLogger(__name__)

_IN_FLIGHT_MS: Final = int(1_000 * APPEND_S_MAX)
"""A frame may be stored this long after its timestamp."""
_JUNK_NUMBER_MIN: Final = CUT_NUMBER_MAX // 10
"""No wallet stores this many cuts in 3,000 years. After a stray object, numbers may run out."""


_LIMITS: Final = CutLimits()


class ForeignLocationError(FatalError):
    """The location has the backup of another wallet. See `infra.backup.succession`."""


class UnsafeLocationError(FatalError):
    """The location is a bucket without conditional writes.

    Two services could both store a cut with the same number there, and each build on its own.
    """


def check_may_store(location: Location, journal: str, secret: str) -> None:
    """Raise FatalError unless a command may add to a wallet's backup. Blocks.

    `journal` is the `Extent.archived_as` of its partition 0.
    """
    timeline = timeline_of(journal)
    if reason := why_foreign(location, journal):
        raise ForeignLocationError(reason)
    for number in cut_numbers(location, timeline)[-1:]:
        try:
            load_cut(location, timeline, number, secret)
        except BrokenSealError as error:  # with another secret, no claim would count
            raise FatalError(
                f"{location}/{error}. Nothing was changed. Set EWALLET_BACKUP_SECRET_FILE as for"
                " the wallet. If it is right, let the wallet run, which stores a new cut."
            ) from error
    if reason := why_superseded(location, timeline, secret):
        raise FatalError(reason)
    if reason := why_stale(location, timeline, secret):
        raise FatalError(reason)


class CutWriter:
    """Stores the cuts of one wallet in one location. Use it as an async context manager."""

    _is_awaited: ClassVar[bool] = False
    """Whether payments wait for the cuts. See `backup.service.waiting.awaited_cuts`."""

    def __init__(
        self,
        broker: Broker,
        location: Location,
        secret: str,
        *,
        archive: Archive | None = None,
        data_dir: Path | None = None,
        limits: CutLimits = _LIMITS,
        copiers: GroupCopiers | None = None,
        now_ms: Callable[[], int] = unix_ms,
        new_id: IdSource = random_id,
    ) -> None:
        """`archive` is the wallet's own. `data_dir` has its high-water marks and cut counter."""
        self.cut: Cut | None = None
        """The newest authentic cut that is known to be stored. Only `read_cut` has all messages."""
        self.covered_ms = 0
        """Unix ms. The location has all that was acknowledged until then. 0 while unknown."""
        self.loss_count = 0
        """How often stored cuts have vanished. Other files may have vanished with them."""
        self._group_copiers = copiers
        """None if this process copies the journals itself."""
        self._broker = broker
        self._location = location
        self._secret = secret
        self._archive = archive
        self._data_dir = data_dir
        self._counter = CutCounter(data_dir, location) if data_dir else None
        self._limits = limits
        self._part_ends = PartEnds()
        self._now_ms = now_ms
        self._new_id = new_id
        self._stall = StallTimeout(limits.stall_s)
        self._stack = AsyncExitStack()
        self._copier: JournalCopier | GroupCopiers | None = None
        self._timeline = ""
        self._has_probed = False
        self._has_checked_start = False
        self._has_one_server = False
        self._needs_full_cut = True
        """Whether the stored cuts may be damaged. A new service has not read them."""
        self._next_listing_ms = 0
        """Until this time, `cut` counts as the newest one, and as complete."""
        self._listed_ms = 0
        self._are_tails_listed = False
        """Whether `_tails` have been listed since the cuts were."""
        self._planned: Cut | None = None
        self._increment_bytes = 0
        self._tails: set[str] = set()
        """The names of the tails that `cut` needs, as far as this service has seen their cuts."""
        self._has_seen_tails = False
        self._kept_until_ms: dict[int, int] = {}
        """By the number of a recently superseded full cut, until when a restore may read it."""
        self._oldest_kept = 0
        """The number of the cut before which `prune` may delete, or 0 if it has nothing to do."""
        self._fences: tuple[int, ...] = ()
        """Those of the next cut."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._close_copier()

    async def advance(self, *, must_list: bool = False) -> bool:
        """Bring the location up to the present. Return False if another service was faster.

        With `must_list`, look for lost cuts even if the last listing is recent.
        Raise the errors of `copy_to_cut`. It may be called again after any of them. Raise
        UnsafeLocationError before anything is stored.
        """
        if must_list:
            self._next_listing_ms = 0
        try:
            if isinstance(self._location, Bucket):
                await self._probe_once()
                # Each request has its own timeout, and a listing of many cuts reports no progress.
                return await self._advance()
            return await self._stall.run(self._advance())
        except BaseException as error:
            if isinstance(error, Exception):  # before `prune` can see a change that is half done
                abort_unless((*COPY_ERRORS, *EXPECTED_ERRORS), error)
            await self._close_copier()
            raise

    async def catch_up(self) -> Cut:
        """Like `advance`, but go on until the location is up to date. Return its newest cut."""
        while not await self.advance():
            pass  # the backup service was faster
        assert self.cut is not None  # noqa: S101 - `advance` has stored or adopted one
        return self.cut

    async def dismiss_copiers(self) -> None:
        """Copy the journals in this process from now on."""
        self._group_copiers = None
        await self._close_copier()

    def plan(self, split: SplitPlan) -> None:
        """Add a split to the next cuts, for as long as the journals end where `cut` has them."""
        self._planned = replace(self.cut, split=split) if self.cut else None

    async def prune(self) -> None:
        """Delete superseded cuts. It may run concurrently with `advance`.

        The previous full cut and its increments stay, because a restore may be reading them. After
        an error, nothing is tried until the next full cut.

        Raise OSError if the location fails or forbids deleting.
        """
        oldest_kept = self._oldest_kept
        self._oldest_kept = 0
        if self.cut and oldest_kept > 1:
            await prune_cuts(
                self._location,
                self.cut,
                oldest_kept,
                has_tails=self._has_seen_tails,
                bookmark_step=self._limits.bookmark_step,
            )

    async def _probe_once(self) -> None:
        if self._has_probed:
            return
        try:
            await in_archive_thread(self._location.probe)
        except NoConditionalWritesError as error:
            raise UnsafeLocationError(f"{error}.") from None
        self._has_probed = True

    async def _advance(self) -> bool:
        slots = await self._read_slots()
        if self._copier is None:
            await self._find_timeline()
        is_listing_recent = self._listed_ms <= self._now_ms() < self._next_listing_ms
        unlisted = self.cut if self._copier and is_listing_recent else None
        newest = unlisted.number if unlisted else await self._find_newest_cut()
        number = newest + 1
        if self._copier is None:
            await self._check_start()
            self._copier = await self._open_copier(slots, number)
        cut = await self._with_split(await self._take_cut(self._copier, slots, number))
        if self.cut:
            self._check_extends(cut, self.cut)
        is_idle = self.cut is not None and cut.tips == self.cut.tips
        if not is_idle:
            self._next_listing_ms = self._listed_ms + self._limits.listing_ms
            is_listing_due = cut.taken_ms >= self._next_listing_ms
            if unlisted and is_listing_due:  # the full cut may have vanished during a long silence
                return await self._advance()
        if self._is_due(cut):
            try:
                await self._store(cut)
            except FileExistsError:
                self._next_listing_ms = 0
                return False
        self.covered_ms = cut.taken_ms
        return True

    async def _read_slots(self) -> SlotMap:
        return await read_slot_map(self._broker)

    async def _take_cut(
        self, copier: JournalCopier | GroupCopiers, slots: SlotMap, number: int
    ) -> Cut:
        """Read the journals up to the present, and return their full cut."""
        taken_ms = self._now_ms()
        restore = await read_restore_record(self._broker)  # if finished, the ends have its repeats
        ends = await self._copy(copier, taken_ms)
        return Cut(
            number,
            full_number=number,
            slots=slots,
            cluster_version=await read_cluster_version(self._broker),  # not older than any frame
            taken_ms=taken_ms,
            complete_ms=ends.complete_ms,
            journals=ends.journals,
            has_one_server=self._has_one_server,
            has_authentication=await has_authentication(self._broker),
            restore=restore,
        )

    async def _copy(self, copier: JournalCopier | GroupCopiers, taken_ms: int) -> Ends:
        if isinstance(copier, GroupCopiers):
            copier.note_stored(self.cut, self.loss_count)
        ends = await copy_to_cut(copier, taken_ms - _IN_FLIGHT_MS)
        if isinstance(copier, JournalCopier) and self._limits.reads_in_bulk:
            await copier.pause()
        return ends

    async def _open_copier(self, slots: SlotMap, number: int) -> JournalCopier | GroupCopiers:
        if self.cut:  # NATS may have been replaced by an older copy during the interruption
            await self._check_nats_has(self.cut)
        partitions = all_partitions(slots.partition_count)
        if self._group_copiers:
            # A cut records the cluster version, and releases without copiers must reject it.
            await read_compatible_version(self._broker)
            for partition in partitions:  # a copier on another host has other marks
                await checked_mark(self._broker, partition, self._data_dir)
            session = self._group_copiers.session(
                self._timeline, slots.partition_count, number, self._stall.note_progress
            )
            await self._stack.enter_async_context(session)
            return self._group_copiers
        opening = journal_copier(
            self._broker,
            Archive(self._location, part_bytes=self._limits.part_bytes),
            partitions,
            self._archive,
            self._data_dir,
            secret=self._secret,
            part_ends=self._part_ends,
            concurrent_parts=self._limits.concurrent_parts,
            is_awaited=self._is_awaited,
            new_id=self._new_id,
            on_progress=self._stall.note_progress,
        )
        return await self._stack.enter_async_context(opening)

    async def _check_start(self) -> None:
        """Check for divergence before the first cut, because `ewallet up` may have skipped that.

        A new cut or count would hide that this data folder is a clone.
        """
        if self._data_dir is None or self._has_checked_start:
            return
        reason = await why_left_behind(self._broker, self._location, self._secret, self._data_dir)
        if reason:
            raise FatalError(reason)
        self._has_checked_start = True

    async def _check_not_foreign(self) -> None:
        journal = (await self._broker.extent(journal_stream(0))).archived_as
        predecessors: Collection[str] = ()
        if self._archive and self._archive.location != self._location:
            own = self._archive.location
            predecessors = await in_archive_thread(superseded_by, own, self._timeline, None)
        if reason := await in_archive_thread(why_foreign, self._location, journal, predecessors):
            raise ForeignLocationError(reason)

    async def _with_split(self, cut: Cut) -> Cut:
        planned = self._planned or self.cut
        if planned is None or planned.split is None or planned.tips != cut.tips:
            return cut
        keys = await self._broker.value(API_KEYS_SUBJECT)  # `ewallet keys` needs no writer
        api_keys = keys.data.decode() if keys else ""
        return replace(cut, split=replace(planned.split, api_keys=api_keys))

    async def _find_timeline(self) -> None:
        """Start over if the wallet has been restored or split into the same servers."""
        extent = await self._broker.extent(journal_stream(0))
        self._has_one_server = not extent.is_replicated
        timeline = timeline_of(extent.archived_as)
        if timeline != self._timeline:
            _log.info("Backing up to %s, as timeline %s.", self._location, timeline)
            self._timeline = timeline
            self._kept_until_ms = {}
            self._oldest_kept = 0
            self._tails = set()
            self._fences = ()
            self.cut = None

    async def _find_newest_cut(self) -> int:
        """Adopt what other services have stored, and return the highest number in use, or 0."""
        known = self.cut
        after = known.full_number - 1 if known else None
        numbers = await in_archive_thread(cut_numbers, self._location, self._timeline, after)
        self._listed_ms = self._now_ms()
        self._next_listing_ms = self._listed_ms + self._limits.idle_listing_ms
        self._are_tails_listed = False
        newest = max(numbers, default=0)
        if not numbers:
            await self._check_not_foreign()
        if known is None or newest != known.number:
            await self._adopt(numbers)
        is_far_junk = self.cut is None and newest >= _JUNK_NUMBER_MIN
        if is_far_junk or newest == CUT_NUMBER_MAX:
            raise FatalError(
                f"{self._location}/{cut_name(self._timeline, newest)} has too high a number for a"
                " cut, so no later one is stored. Move it out of the location."
            )
        if known and self.cut and self.cut.full_number > known.number:
            self._needs_full_cut = False  # another service has just stored one
            self._note_superseded(known.full_number, self._listed_ms)
        is_lost = known is not None and self._has_vanished(known, numbers)
        has_gap = self.cut and not set(numbers).issuperset(
            range(self.cut.full_number, self.cut.number)
        )
        if is_lost or has_gap:
            if not (self.loss_count and self._needs_full_cut):  # once for each loss
                _log.warning("Cuts have vanished from %s. Storing a full one.", self._location)
            self._note_loss()
            await self._close_copier()  # parts may have vanished too
        return max(newest, known.number if known else 0)

    def _has_vanished(self, known: Cut, numbers: list[int]) -> bool:
        """Return whether a listing lacks a known cut, and pruning can't explain that."""
        if max(numbers, default=0) < known.number:
            return True
        # Pruning keeps the last two full cuts. So if it has deleted `known`, some cut is left
        # between `known` and the newest full one.
        newest_full = self.cut.full_number if self.cut else max(numbers)
        may_be_pruned = any(known.number < number < newest_full for number in numbers)
        return not may_be_pruned and known.full_number not in numbers

    def _note_loss(self) -> None:
        self._needs_full_cut = True
        self.loss_count += 1
        self.covered_ms = 0

    async def _adopt(self, numbers: list[int]) -> None:
        """Build on the newest of these cuts, unless it is unusable or ahead of this wallet."""
        cut, is_usable = await in_archive_thread(self._load_newest, numbers)
        if cut:
            await self._check_not_closed(cut)
            await self._check_nats_has(cut)
        if cut and is_usable:
            await self._check_count(cut)
        if cut:
            # The author of a promise trusts its next number without a listing.
            fence = (cut.number + 1,) if cut.complete_in else ()
            self._fences = tuple(sorted({*self._fences, *cut.fences, *fence}))
        self.cut = cut if is_usable else None
        if self.cut:
            self.covered_ms = max(self.covered_ms, self.cut.taken_ms)
            self._note_tails(self.cut)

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

    async def _check_not_closed(self, cut: Cut) -> None:
        """Heed a closure whatever its secret, because a restore may have lost this wallet's."""
        location = self._location
        if successor := await in_archive_thread(closer_of, location, cut.timeline, cut.closure):
            raise FatalError(closed_message(location, successor))

    async def _check_nats_has(self, cut: Cut) -> None:
        for partition, journal in cut.journals.items():
            mark = HighWaterMark(journal.tip.sequence, journal.tip.hash, journal.stream_sequence)
            try:
                await check_mark(self._broker, partition, mark, "the last cut")
            except JournalMismatchError:
                raise self._ahead_error(partition, cut) from None

    async def _check_count(self, cut: Cut) -> None:
        if self._counter is None:
            return
        if await in_archive_thread(self._counter.is_behind, cut.count):
            raise FatalError(left_behind_message(self._location))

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
        if cut.has_authentication != previous.has_authentication or cut.restore != previous.restore:
            return True
        if cut.taken_ms >= previous.taken_ms + self._limits.idle_ms:
            return True
        return cut.tips != previous.tips

    async def _store(self, cut: Cut) -> None:
        location = self._location
        if cut.number == 1:  # it puts the timeline's claim into effect
            if reason := await in_archive_thread(why_stale, location, cut.timeline, self._secret):
                raise FatalError(reason)
            await in_archive_thread(self._close_predecessors, is_final=False)
        previous = self.cut
        if previous and self._may_build_on(previous):
            cut = self._increment(cut, previous)
        is_full = cut.full_number == cut.number
        if isinstance(self._copier, GroupCopiers):
            tails = await self._copier.store_tails(cut, None if is_full else previous)
            cut = replace(cut, tails=tails)
            await self._check_tails(cut, self._copier)
        count = await self._next_count(cut)
        cut = replace(cut, count=count, fences=self._fences)
        await self._upload(cut)
        self.cut = cut
        self._note_tails(cut)

        earlier_full = previous.full_number if previous else 0
        if cut.full_number != earlier_full:
            # The earlier cuts are superseded now, even if `_take_effect` fails.
            self._note_superseded(earlier_full, cut.taken_ms)
            if is_full:
                self._needs_full_cut = True
                await in_archive_thread(self._take_effect)
                self._needs_full_cut = False
            self._increment_bytes = 0
            self._oldest_kept = min(self._kept_until_ms)
        if not is_full:
            for journal in cut.journals.values():
                self._increment_bytes += sum(len(each.data) for each in journal.messages)
            self._increment_bytes += sum(each.size_bytes for each in cut.tails)

    def _increment(self, cut: Cut, previous: Cut) -> Cut:
        return replace(cut.since(previous), full_number=previous.full_number)

    async def _upload(self, cut: Cut) -> None:
        await in_archive_thread(store_cut, self._location, cut, self._secret)

    def _close_predecessors(self, *, is_final: bool) -> None:
        close_predecessors(self._location, self._timeline, self._secret, is_final=is_final)

    def _take_effect(self) -> None:
        """Replace the timelines that this one has claimed, now that it can be restored. Blocks."""
        location = self._location
        has_claim = bool(superseded_by(location, self._timeline, None))
        if has_claim and not is_confirmed(location, self._timeline, None):
            self._close_predecessors(is_final=True)
            confirm(location, self._timeline, self._secret)

    def _note_superseded(self, full_number: int, now_ms: int) -> None:
        kept = {n: until_ms for n, until_ms in self._kept_until_ms.items() if until_ms > now_ms}
        kept[full_number] = now_ms + self._limits.superseded_ms
        self._kept_until_ms = kept

    async def _check_tails(self, cut: Cut, copiers: GroupCopiers) -> None:
        """Raise FatalError unless this service itself can see all tails that a new cut needs."""
        is_full = cut.full_number == cut.number
        earlier = set() if is_full or self._are_tails_listed else self._tails
        listed = await in_archive_thread(existing, self._location, [*earlier, *cut.tail_names])
        copiers.check_listed(cut, listed)
        if lost := earlier - listed:
            self._note_loss()
            raise FatalError(f"{self._location}/{min(lost)} has vanished. A full cut will follow.")
        self._are_tails_listed = True

    def _note_tails(self, cut: Cut) -> None:
        oldest = tail_name(cut.timeline, cut.full_number)
        self._tails = {each for each in (*self._tails, *cut.tail_names) if each > oldest}
        if cut.tails:
            self._has_seen_tails = True

    async def _next_count(self, cut: Cut) -> CutCount | None:  # noqa: ARG002  # for subclasses
        if self._counter and (count := await in_archive_thread(self._counter.increment)):
            return count
        return self.cut.count if self.cut else None

    def _may_build_on(self, previous: Cut) -> bool:
        return not self._needs_full_cut and not self._has_many_increments(previous, share=1)

    def _has_many_increments(self, cut: Cut, share: float) -> bool:
        """Return whether the increments since the full cut have reached a share of a limit."""
        limits = self._limits
        return (
            cut.number - cut.full_number >= share * limits.increments
            or len(self._tails) >= share * limits.tails
            or self._increment_bytes >= share * limits.increment_bytes * len(cut.journals)
        )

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
