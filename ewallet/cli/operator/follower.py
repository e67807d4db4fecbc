"""`ewallet backup --follow`: runs the follower as a service."""

import asyncio
import logging
import os
from collections.abc import Iterator, Mapping
from contextlib import AsyncExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

import click

from ewallet.backup.copier import STORAGE_ERRORS
from ewallet.backup.follower import Follower
from ewallet.backup.metrics import FollowerMetrics
from ewallet.backup.snapshots import SnapshotPublisher
from ewallet.backup.stored_cuts import read_cut
from ewallet.cli.operator.connection import environment_of, marks_folder
from ewallet.host.data_folder import PRIVATE_FOLDER, try_lock
from ewallet.nats.permissions import Role
from infra.broker.archive_locations import Folder, Location
from infra.broker.slot_map import ObsoleteReleaseError
from infra.broker.snapshot_store import SnapshotStore, in_snapshot_thread
from infra.runtime.connection import connect
from infra.runtime.ownership import SERVICE_FOLDERS, check_owner
from infra.runtime.process import (
    FatalError,
    TransientError,
    raise_open_file_limit,
    run_service,
    run_until,
    signal_ready,
    unless_stopped,
    until_closed,
)
from infra.runtime.settings import FileSettings, ServerSettings, read_settings, setting, switch
from infra.runtime.waits import first_of
from infra.storage.checked_file import make_folder
from infra.storage.partition_store import FILES_MAX

_log = logging.getLogger(__name__)

_INTERVAL_S: Final = 1.0
_RETRY_S: Final = 3.0
"""Each attempt after a failure reads up to a part of every journal again."""
_LAST_CUT_S_MAX: Final = 5.0
_SNAPSHOT_RETRY_S: Final = 30.0
_NICENESS: Final = 5
"""Leaves three quarters of a busy core to the wallet, should it run on the same machine."""


@dataclass(frozen=True, kw_only=True)
class FollowerSettings(FileSettings, ServerSettings):
    """The settings of `ewallet backup --follow`."""

    publishes_snapshots: bool = setting(
        "EWALLET_BACKUP_SNAPSHOTS",
        "0: store no snapshots in the continuous backup. That saves the follower's disk and most of"
        " its CPU time, but a restore or a lost disk then takes a full replay.",
        switch,
        default=True,
    )


def run_follower(options: Mapping[str, Any], metrics_host: str, metrics_port: int | None) -> None:
    """Follow the wallet that `nats_options` locate, until a signal. Raise click.UsageError."""
    environment = environment_of(Role.WRITER, options)
    os.nice(_NICENESS)
    run_service("backup", partial(_serve, environment, options, metrics_host, metrics_port))


async def _serve(
    environment: Mapping[str, str],
    options: Mapping[str, Any],
    metrics_host: str,
    metrics_port: int | None,
    stop: asyncio.Event,
) -> None:
    settings = read_settings(FollowerSettings, environment)
    location, secret = _checked_target(settings)
    async with AsyncExitStack() as stack:
        broker = await unless_stopped(
            stop, connect(settings, name="backup", role=Role.WRITER.value)
        )
        stack.push_async_callback(broker.close)
        follower = Follower(
            broker, location, secret, archive=settings.archive, data_dir=marks_folder(options)
        )
        await stack.enter_async_context(follower)
        metrics = FollowerMetrics(lambda: follower.covered_ms)
        if metrics_port:
            await stack.enter_async_context(metrics.served(metrics_host, metrics_port))
        signal_ready()
        await run_until(
            asyncio.Event(),
            _store_cuts(follower, metrics, stop),
            _prune(follower, metrics),
            _publish_snapshots(follower, metrics, settings),
            _limit_last_cut(stop),
            _watch_address(environment, options),
            until_closed(broker),
        )


def _checked_target(settings: ServerSettings) -> tuple[Location, str]:
    """Return the location and the secret. Raise FatalError."""
    location = settings.backup
    if location is None:
        raise FatalError("Name a folder or s3://bucket/prefix, as TARGET or in EWALLET_BACKUP.")
    if settings.backup_secret is None:
        raise FatalError(
            "EWALLET_BACKUP_SECRET_FILE must name a file with a secret, such as the output of"
            " `openssl rand -hex 32`. Keep a copy apart from the wallet and the backup."
        )
    if isinstance(location, Folder):
        if not location.path.is_dir():
            raise FatalError(f"There is no folder {location}. Create it, or mount its disk.")
        check_owner(location.path, ())  # writers may archive into it
    return location, settings.backup_secret


async def _store_cuts(follower: Follower, metrics: FollowerMetrics, stop: asyncio.Event) -> None:
    """Store a cut every second, through any outage, and a last one after `stop`."""
    failures = metrics.failures.labels("cut")
    clock = asyncio.get_running_loop().time
    logged = None
    while True:
        is_last = stop.is_set()
        due_s = clock() + _INTERVAL_S
        try:
            is_complete = await follower.advance()
        except ObsoleteReleaseError:
            raise
        except (FatalError, *STORAGE_ERRORS) as error:  # a stale server can look like damage
            failures.inc()
            if _reason(error) != logged or is_last:
                logged = _reason(error)
                _log.warning("The backup is falling behind: %s", logged)
            if is_last:
                return
            due_s = clock() + _RETRY_S
        else:
            if is_complete and logged != "":
                logged = ""
                _log.info("The backup is up to date.")
            if is_complete and is_last:
                return
        await first_of(stop.wait(), timeout_s=max(due_s - clock(), 0))


async def _prune(follower: Follower, metrics: FollowerMetrics) -> None:
    failures = metrics.failures.labels("delete")
    while True:
        await asyncio.sleep(_INTERVAL_S)
        try:
            await follower.prune()
        except OSError as error:
            failures.inc()
            _log.warning(
                "Superseded cuts can't be deleted, so they pile up while the backup continues."
                " Allow deleting below recent/ (s3:DeleteObject). %s",
                error,
            )


async def _publish_snapshots(
    follower: Follower, metrics: FollowerMetrics, settings: FollowerSettings
) -> None:
    """Publish snapshots behind the cuts. No failure here may stop those."""
    failures = metrics.failures.labels("snapshot")
    location, secret = _checked_target(settings)
    folder = settings.data_dir.expanduser() / "follower"
    publisher = SnapshotPublisher(SnapshotStore(location, secret), folder, settings.snapshot_events)
    raise_open_file_limit(FILES_MAX)
    while True:
        await asyncio.sleep(_INTERVAL_S)
        if not (settings.publishes_snapshots and follower.cut and publisher.is_due(follower.cut)):
            continue
        try:
            with _locked(folder):
                cut = await in_snapshot_thread(read_cut, location, follower.cut.timeline, secret)
                await publisher.publish(cut)
        except Exception as error:  # noqa: BLE001  # even a bug in a core
            failures.inc()
            is_bug = not isinstance(error, (FatalError, *STORAGE_ERRORS))
            _log.warning("The backup's snapshots are falling behind: %s", error, exc_info=is_bug)
            await asyncio.sleep(_SNAPSHOT_RETRY_S)


@contextmanager
def _locked(folder: Path) -> Iterator[None]:
    """Create the follower's part of a data folder, and keep other followers out of it."""
    check_owner(folder.parent, (*SERVICE_FOLDERS, folder.name))
    make_folder(folder, PRIVATE_FOLDER)
    with (folder / "lock").open("a") as file:
        if not try_lock(file.fileno()):
            raise FatalError(f"another follower uses {folder}. Give each its own --data-dir.")
        yield


def _reason(error: Exception) -> str:
    """Describe an error without the name of a temporary file, which differs each time."""
    if isinstance(error, OSError) and error.strerror:
        return (
            f"its folder can't be used ({error.strerror}). Check its disk, space and permissions."
        )
    return str(error)


async def _limit_last_cut(stop: asyncio.Event) -> None:
    await stop.wait()
    await asyncio.sleep(_LAST_CUT_S_MAX)
    _log.warning("Stopping without a last cut. The next follower will catch up.")


async def _watch_address(environment: Mapping[str, str], options: Mapping[str, Any]) -> None:
    """Raise TransientError once an embedded wallet has restarted, which changes its address."""
    while True:
        await asyncio.sleep(_RETRY_S)
        try:
            url = environment_of(Role.WRITER, options)["EWALLET_NATS_URL"]
        except click.UsageError as error:
            raise TransientError(error.message) from error
        if url != environment["EWALLET_NATS_URL"]:
            raise TransientError("NATS has another address now. Start the command again.")
