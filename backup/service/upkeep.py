"""Background work: checking for holes and building snapshots. No failure here may stop the cuts."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Final, Protocol

from backup.history.snapshots import Builder, SnapshotBuilder, SnapshotPublisher
from backup.history.stored_cuts import Cut, read_cut
from backup.service.context import BackupContext
from backup.service.copier import COPY_ERRORS
from backup.service.copier_messages import OWN_COPY
from backup.service.metrics import BackupMetrics
from backup.service.refill import Refiller, copy_base
from backup.service.snapshot_process import SnapshotProcess
from contracts.limits import PARTITION_COUNT_MAX
from contracts.partitions import partition_name
from infra.backup.archive import Archive, in_archive_thread
from infra.backup.base import read_base
from infra.backup.inventory import Hole
from infra.backup.snapshot_store import SnapshotStore, in_snapshot_thread
from infra.backup.succession import ClaimKeeper
from infra.recovery.backup_check import holes_message, lasting_holes
from infra.runtime.ownership import SERVICE_FOLDERS, check_owner
from infra.runtime.process import FatalError, raise_open_file_limit
from infra.storage.checked_file import make_folder
from infra.storage.folders import PRIVATE_FOLDER, try_lock
from infra.storage.partition_store import FILES_MAX

_log = logging.getLogger(__name__)

_FOLDER: Final = "backup-service"
_POLL_S: Final = 1.0
_CHECK_S: Final = 300.0
_RECHECK_S: Final = 10.0
"""The interval while the backup has holes, so that a repair is noticed soon."""
_SNAPSHOT_RETRY_S: Final = 30.0


class CutSource(Protocol):
    """A `CutWriter` or a `CopierServer`, which document these attributes."""

    cut: Cut | None
    loss_count: int


class PartChecker:
    """Finds, refills and reports holes. Each role passes its own `check_…` method to `run`."""

    def __init__(self, context: BackupContext, metrics: BackupMetrics) -> None:
        self._broker = context.broker
        self._metrics = metrics
        self._own_archive, self._secret = context.settings.required_backup()
        self._archive = Archive(context.location, part_bytes=context.limits.part_bytes)
        self._refiller = Refiller(context.broker, self._archive, self._secret)
        self._claim = ClaimKeeper(context.location)

    async def run(self, source: CutSource, check: Callable[[Cut], Awaitable[list[Hole]]]) -> None:
        """Check after the first cut, after every loss of cuts, and every few minutes."""
        failures = self._metrics.failures.labels("check")
        clock = asyncio.get_running_loop().time
        due_s = 0.0
        loss_count = 0
        logged = ""
        while True:
            await asyncio.sleep(_POLL_S)
            is_due = clock() >= due_s or source.loss_count != loss_count
            if source.cut is None or not is_due:
                continue
            loss_count = source.loss_count
            try:
                problem = holes_message(self._archive.location, await check(source.cut))
            except COPY_ERRORS as error:
                failures.inc()
                problem = f"The backup's parts could not be checked: {error}"
            if problem and problem != logged:
                _log.error("%s", problem)
            logged = problem
            due_s = clock() + (_RECHECK_S if problem else _CHECK_S)

    async def check_all(self, cut: Cut) -> list[Hole]:
        """Check the base and all journals, in a service without copiers."""
        await self._check_timeline(cut)
        return await self._count_holes(cut, partial(self._refiller.refill_all, cut))

    async def check_base(self, cut: Cut) -> list[Hole]:
        """Check the base, in a service whose copiers check the journals."""
        await self._check_timeline(cut)
        await self._refiller.maintain_base(cut)
        return []

    async def check_partitions(self, cut: Cut, partitions: Collection[int]) -> list[Hole]:
        """Check the journals of one copier."""
        refill = partial(self._refiller.refill_partitions, cut, partitions)
        return await self._count_holes(cut, refill)

    async def _check_timeline(self, cut: Cut) -> None:
        await in_archive_thread(self._claim.check, cut.timeline)
        if self._metrics.missing_parts is None:  # health must not wait until all files are read
            count = cut.slots.partition_count
            listed = await lasting_holes(
                self._broker, self._archive, self._secret, count, may_read=False
            )
            self._metrics.missing_parts = len(listed.holes)

    async def _count_holes(
        self, cut: Cut, refill: Callable[[], Awaitable[list[Hole]]]
    ) -> list[Hole]:
        holes = await refill()
        is_second_copy = self._archive.location != self._own_archive.location
        if holes and is_second_copy:
            await in_snapshot_thread(copy_base, self._own_archive, self._archive, cut, self._secret)
            holes = await refill()
        self._metrics.missing_parts = len(holes)
        return holes


async def publish_snapshots(
    context: BackupContext,
    source: CutSource,
    partitions_of: Callable[[Cut], Collection[int]],
    on_failure: Callable[[], None],
) -> None:
    """Publish the snapshots of some of each cut's partitions when they are due, until cancelled."""
    raise_open_file_limit(FILES_MAX + PARTITION_COUNT_MAX)
    with _builders(context) as builders:
        publisher = SnapshotPublisher(builders, context.settings.snapshot_events)
        loss_count = 0
        while True:
            await asyncio.sleep(_POLL_S)
            if source.loss_count != loss_count:
                loss_count = source.loss_count
                publisher.forget()
            cut = source.cut
            if cut is None or not context.settings.publishes_snapshots:
                continue
            partitions = partitions_of(cut)
            if not publisher.is_due(cut.of(partitions)):
                continue
            try:
                await _publish(context, publisher, cut.timeline, partitions)
            except Exception as error:  # noqa: BLE001  # even a bug in a core
                on_failure()
                is_bug = not isinstance(error, COPY_ERRORS)
                _log.warning(
                    "The backup's snapshots are falling behind: %s", error, exc_info=is_bug
                )
                await asyncio.sleep(_SNAPSHOT_RETRY_S)


async def _publish(
    context: BackupContext, publisher: SnapshotPublisher, timeline: str, partitions: Collection[int]
) -> None:
    _, secret = context.settings.required_backup()
    with _locked(context.settings.data_dir.expanduser(), _snapshot_folder(context), partitions):
        cut = await in_snapshot_thread(read_cut, context.location, timeline, secret, partitions)
        base = await in_snapshot_thread(read_base, context.location, timeline, secret)
        await publisher.publish(cut, base)


@contextmanager
def _builders(context: BackupContext) -> Iterator[list[Builder]]:
    _, secret = context.settings.required_backup()
    builder = SnapshotBuilder(SnapshotStore(context.location, secret), _snapshot_folder(context))
    count = context.settings.snapshot_processes
    if count == 1 and not context.is_awaited:  # or payments would wait for a snapshot
        yield [builder]  # a child would cost a small wallet the memory of another interpreter
        return
    with ExitStack() as stack:
        yield [stack.enter_context(closing(SnapshotProcess(builder))) for _ in range(count)]


def _snapshot_folder(context: BackupContext) -> Path:
    folder = context.settings.data_dir.expanduser() / _FOLDER
    if context.copy_id != OWN_COPY:  # a second copy may share the wallet's data folder
        folder /= context.copy_id
    return folder


@contextmanager
def _locked(data_dir: Path, folder: Path, partitions: Iterable[int]) -> Iterator[None]:
    """Create the backup's part of a data folder, and keep other processes from these partitions."""
    check_owner(data_dir, (*SERVICE_FOLDERS, _FOLDER))
    make_folder(folder, PRIVATE_FOLDER)
    with ExitStack() as stack:
        for partition in partitions:
            name = f"lock-{partition_name(partition)}"
            file = stack.enter_context((folder / name).open("a"))
            if not try_lock(file.fileno()):
                raise FatalError(
                    f"another backup service uses {folder}. Give each its own --data-dir."
                )
        yield
