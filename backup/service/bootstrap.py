"""The composition root of the backup service and its copiers, with an entry point for each."""

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final, NamedTuple

from backup.history.bound import record_stored_marks
from backup.service.context import BackupContext, BackupSettings
from backup.service.copier import COPY_ERRORS, describe_error
from backup.service.copier_client import CopierError, GroupCopiers
from backup.service.copier_messages import OWN_COPY
from backup.service.copier_server import CopierServer
from backup.service.cut_writer import CutWriter, UnsafeLocationError
from backup.service.finish import serve_finish_requests
from backup.service.limits import AWAITED_FOLDER_LIMITS, AWAITED_LIMITS, BUCKET_LIMITS, CutLimits
from backup.service.metrics import BackupMetrics
from backup.service.upkeep import PartChecker, publish_snapshots
from backup.service.waiting.awaited_cuts import AwaitedCutWriter
from backup.service.waiting.on_demand import CutsOnDemand
from contracts.subjects import BACKUP_DELAY_SUBJECT
from infra.backup.archive import in_archive_thread
from infra.backup.locations import Folder, Location
from infra.broker.port import Broker
from infra.broker.slot_map import ObsoleteReleaseError
from infra.broker.stored_ends import waits_for_backup
from infra.runtime.connection import connect
from infra.runtime.monitor import PROCESS_START
from infra.runtime.ownership import check_owner, using_folder
from infra.runtime.process import (
    FatalError,
    TransientError,
    run_until,
    signal_ready,
    unless_stopped,
    until_closed,
)
from infra.runtime.waits import first_of
from infra.storage.folders import PRIVATE_FOLDER
from infra.storage.paths import ensure_folder

_log = logging.getLogger(__name__)

_INTERVAL_S: Final = 1.0
_RETRY_S: Final = 3.0
"""Each attempt after a failure reads up to a part of every journal again."""
_RETRY_S_MAX: Final = 30.0
_BACKOFF: Final = 1.1
"""The pause grows by this factor with each failure, so it prolongs an outage by about a tenth."""
_FOLDER_CHECK_S_MAX: Final = 20.0
_LAST_CUT_S_MAX: Final = 12.0
"""In a cluster whose writers have stopped, each round of a cut waits 3 s for them."""
_CONCURRENT_PARTS_MAX: Final = 4
"""One for each of the archive's threads. Each takes memory, so a small wallet stores only one."""
_COPIER_PROCESSES_MIN: Final = 2
"""A busy partition's two snapshots keep up only if they are built side by side."""


class ProcessOptions(NamedTuple):
    """The options of `ewallet backup run` that both roles have."""

    second_location: Location | None
    """A location to fill instead of the wallet's own, which is then only read."""
    marks_dir: Path | None
    """See `BackupContext`."""
    metrics_host: str
    metrics_port: int | None
    is_awaited: bool = False
    """See `BackupContext`."""


async def run_backup(
    settings: BackupSettings, options: ProcessOptions, stop: asyncio.Event
) -> None:
    """Connect to NATS, and run the backup service until `stop` is set."""
    async with _connected("backup", settings, options, stop) as context:
        await serve_backup(context)


async def run_copier(
    number: int, settings: BackupSettings, options: ProcessOptions, stop: asyncio.Event
) -> None:
    """Connect to NATS, and run the copier with this number until `stop` is set."""
    processes = max(settings.snapshot_processes, _COPIER_PROCESSES_MIN)
    settings = replace(settings, snapshot_processes=processes)
    async with _connected(f"copier-{number}", settings, options, stop) as context:
        await serve_copier(number, context)


@asynccontextmanager
async def _connected(
    name: str, settings: BackupSettings, options: ProcessOptions, stop: asyncio.Event
) -> AsyncIterator[BackupContext]:
    archive, _ = settings.required_backup()
    location = options.second_location or archive.location
    if isinstance(location, Folder):
        await unless_stopped(stop, _check_folder(location))
    limits = CutLimits() if isinstance(location, Folder) else BUCKET_LIMITS
    limits = limits._replace(
        concurrent_parts=min(settings.snapshot_processes, _CONCURRENT_PARTS_MAX),
        reads_in_bulk="," not in settings.nats_url,
    )
    if options.is_awaited:
        limits = AWAITED_FOLDER_LIMITS if isinstance(location, Folder) else AWAITED_LIMITS
    async with AsyncExitStack() as stack:
        broker = await unless_stopped(stop, connect(settings, name=name, role="writer"))
        stack.push_async_callback(broker.close)
        is_second_service = location == archive.location and not options.is_awaited
        if is_second_service and waits_for_backup(broker.server_name):
            raise FatalError(
                f"`ewallet up` runs the backup service of {location}, and another would delay its"
                " payments. For a second copy, name another location."
            )

        async def on_ready(metrics: BackupMetrics) -> None:
            if port := options.metrics_port:
                from backup.service.endpoints import served  # noqa: PLC0415  # slow

                await stack.enter_async_context(served(metrics, options.metrics_host, port))
            signal_ready()

        yield BackupContext(
            broker=broker,
            settings=settings,
            location=location,
            marks_dir=options.marks_dir,
            limits=limits,
            stop=stop,
            on_ready=on_ready,
            is_awaited=options.is_awaited,
            start=PROCESS_START,
        )


async def serve_backup(context: BackupContext) -> None:
    """Run the backup service until `context.stop` is set, and then store a last cut."""
    broker = context.broker
    settings = context.settings
    location = context.location
    archive, secret = settings.required_backup()
    copy_id = context.copy_id
    copiers = None
    if count := settings.copier_count:
        copiers = GroupCopiers(broker, location, secret, count, copy_id, new_id=context.new_id)
    cuts = (AwaitedCutWriter if context.is_awaited else CutWriter)(
        broker,
        location,
        secret,
        archive=archive,
        data_dir=context.marks_dir,
        limits=context.limits,
        copiers=copiers,
        now_ms=context.now_ms,
        new_id=context.new_id,
    )
    metrics = BackupMetrics(lambda: cuts.covered_ms, settings.data_dir.expanduser())
    if context.start:
        metrics.note_start(context.start)
    checker = PartChecker(context, metrics)
    count_failure = metrics.failures.labels("snapshot").inc
    await context.on_ready(metrics)
    async with cuts:
        if isinstance(cuts, AwaitedCutWriter):
            per_s = None if isinstance(location, Folder) else settings.cuts_per_s
            storing = CutsOnDemand(broker, cuts, metrics, per_s).run(context.stop)
        else:
            storing = _store_cuts(cuts, metrics, context.stop)
        tasks = [
            storing,
            _prune(cuts, metrics),
            _limit_last_cut(context.stop),
            until_closed(broker),
        ]
        if copy_id == OWN_COPY:
            await serve_finish_requests(broker, secret)
        if copiers:
            tasks.append(_report_on_copiers(broker, copiers, metrics, copy_id))
            tasks.append(checker.run(cuts, checker.check_base))
        else:
            tasks.append(checker.run(cuts, checker.check_all))
            tasks.append(publish_snapshots(context, cuts, lambda cut: cut.journals, count_failure))
        if settings.has_default_backup and copy_id == OWN_COPY and isinstance(location, Folder):
            tasks.append(_keep_folder(location))
        await run_until(asyncio.Event(), *tasks)
    if isinstance(cuts, AwaitedCutWriter) and cuts.durable and context.marks_dir:
        record_stored_marks(context.marks_dir, cuts.durable.cut)


async def serve_copier(number: int, context: BackupContext) -> None:
    """Run the copier with this number until `context.stop` is set."""
    settings = context.settings
    archive, secret = settings.required_backup()
    metrics = BackupMetrics(None, settings.data_dir.expanduser())
    server = CopierServer(
        context.broker,
        context.location,
        secret,
        archive=archive,
        data_dir=context.marks_dir,
        limits=context.limits,
        missing_parts=lambda: metrics.missing_parts,
        start=context.start,
        new_id=context.new_id,
    )
    checker = PartChecker(context, metrics)
    snapshot_failures = metrics.failures.labels("snapshot")

    def note_snapshot_failure() -> None:
        snapshot_failures.inc()
        server.snapshot_failures += 1

    await context.on_ready(metrics)
    await run_until(
        context.stop,
        server.run(number, context.copy_id),
        checker.run(server, lambda cut: checker.check_partitions(cut, server.partitions)),
        publish_snapshots(context, server, lambda _cut: server.partitions, note_snapshot_failure),
        until_closed(context.broker),
    )


async def _report_on_copiers(
    broker: Broker, copiers: GroupCopiers, metrics: BackupMetrics, copy_id: str
) -> None:
    """Pass the copiers' holes, failures and starts to the metrics, and delays to the writers."""
    if copy_id == OWN_COPY:
        await broker.serve(BACKUP_DELAY_SUBJECT, copiers.describe_delay)
    while True:
        await asyncio.sleep(_INTERVAL_S)
        metrics.failures.labels("snapshot").inc(copiers.snapshot_failures)
        copiers.snapshot_failures = 0
        for number, start in copiers.starts.items():
            metrics.note_copier_start(number, start)
        if copiers.missing_parts is not None:
            metrics.missing_parts = copiers.missing_parts


async def _check_folder(location: Folder) -> None:
    try:
        async with asyncio.timeout(_FOLDER_CHECK_S_MAX):
            with using_folder(location.path):
                reason = await in_archive_thread(location.why_missing)
            if reason:
                raise FatalError(f"{reason}.")
            # Writers and readers must be able to use its files.
            await in_archive_thread(check_owner, location.path, ())
    except TimeoutError:
        raise TransientError(f"The folder {location} doesn't respond. Check its mount.") from None


async def _keep_folder(location: Folder) -> None:
    """Recreate a deleted default location. A named one is left alone: it may just be unmounted."""
    while True:
        await asyncio.sleep(_RETRY_S)
        with suppress(OSError):  # storing a cut reports it
            await in_archive_thread(ensure_folder, location.path, PRIVATE_FOLDER, parents=False)


async def _store_cuts(cuts: CutWriter, metrics: BackupMetrics, stop: asyncio.Event) -> None:
    """Store a cut every second, through any outage, and a last one after `stop`."""
    failures = metrics.failures.labels("cut")
    clock = asyncio.get_running_loop().time
    logged = None
    retry_s = _RETRY_S
    while True:
        is_last = stop.is_set()
        due_s = clock() + _INTERVAL_S
        try:
            is_complete = await cuts.advance(must_list=is_last)
        except ObsoleteReleaseError, UnsafeLocationError:
            raise
        except COPY_ERRORS as error:
            if stop.is_set() and isinstance(error, CopierError):
                await cuts.dismiss_copiers()  # they may have stopped first
                continue
            failures.inc()
            if describe_error(error) != logged or is_last:
                logged = describe_error(error)
                _log.warning("The backup is falling behind: %s", logged)
            if is_last:
                return
            due_s = clock() + retry_s
            retry_s = min(retry_s * _BACKOFF, _RETRY_S_MAX)
        else:
            retry_s = _RETRY_S
            if is_complete and logged != "":
                logged = ""
                _log.info("The backup is up to date.")
            if is_complete and is_last:
                return
        await first_of(stop.wait(), timeout_s=max(due_s - clock(), 0))


async def _prune(cuts: CutWriter, metrics: BackupMetrics) -> None:
    failures = metrics.failures.labels("delete")
    while True:
        await asyncio.sleep(_INTERVAL_S)
        try:
            await cuts.prune()
        except OSError as error:
            failures.inc()
            _log.warning(
                "Superseded cuts can't be deleted, so they pile up while the backup continues."
                " Allow deleting below recent/ (s3:DeleteObject). %s",
                error,
            )


async def _limit_last_cut(stop: asyncio.Event) -> None:
    await stop.wait()
    await asyncio.sleep(_LAST_CUT_S_MAX)
    _log.warning("Stopping without a last cut. The next backup service will catch up.")
