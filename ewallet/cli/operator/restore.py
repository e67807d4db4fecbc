"""`ewallet restore`, from a continuous backup, a backup file or a split file."""

import os
import time
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

import click

from contracts.chain import UnsupportedFormatError
from contracts.partitions import partition_title
from contracts.timestamps import format_timestamp
from contracts.versions import RELEASE
from ewallet.backup.continuation import Origin, check_past, continuing
from ewallet.backup.embedded import server_on
from ewallet.backup.file import Backup
from ewallet.backup.history import History, proven_ms
from ewallet.backup.restore import APPEND_TIMEOUT_S, OccupiedError, check_restorable, restore_into
from ewallet.backup.restore_point import hand_over_snapshots, origin_at
from ewallet.backup.split_file import read_split_file
from ewallet.backup.stored_cuts import choose_timeline, read_cut
from ewallet.backup.stored_history import StoredHistory
from ewallet.cli.operator.connection import connected, nats_options, run_command
from ewallet.cli.operator.history import (
    TIMELINE,
    TIMESTAMP,
    PathOrS3,
    checked_backup,
    is_location,
    show_copying,
    shown_progress,
    warn_if_unproven,
)
from ewallet.cli.options import setting
from ewallet.cli.tables import counted
from ewallet.host.data_folder import open_data_folder
from infra.backup.archive import Archive
from infra.backup.locations import Location, location_at
from infra.backup.snapshot_store import SnapshotStore
from infra.broker.nats.broker import NatsBroker
from infra.runtime.process import FatalError
from infra.runtime.settings import ServerSettings, read_settings
from infra.storage.checked_file import make_folder
from infra.storage.s3 import S3Path
from writer.config import REPLICAS_MAX

_say: Final = partial(click.echo, err=True)


class _Request(NamedTuple):
    """The command's options, and the new wallet's settings."""

    only_check: bool
    until_ms: int | None
    secret: str | None
    settings: ServerSettings
    servers: Mapping[str, Any]
    replicas: int
    nats_server: str | None

    @property
    def is_embedded(self) -> bool:
        return self.servers["nats_url"] is None


@click.command()
@click.argument("source", type=PathOrS3(path_type=Path, exists=True))
@click.option("--check", "only_check", is_flag=True, help="Only check SOURCE; restore nothing.")
@click.option(
    "--until",
    "until_ms",
    type=TIMESTAMP,
    help="Restore the state at this time (RFC 3339), and discard all later events.",
)
@TIMELINE
@click.option(
    "--without-secret",
    is_flag=True,
    help="Don't authenticate SOURCE, because its secret is lost. This takes a full replay.",
)
@nats_options
@setting(
    "--replicas",
    type=click.IntRange(1, REPLICAS_MAX),
    default=1,
    help="Number of replicas of each journal on the servers at --nats-url.",
)
@setting("--nats-server", help="The nats-server to run, instead of one on the PATH.")
def restore(
    source: Path | S3Path,
    *,
    only_check: bool,
    until_ms: int | None,
    timeline: str | None,
    without_secret: bool,
    replicas: int,
    nats_server: str | None,
    **servers: Any,
) -> None:
    """Restore a wallet from SOURCE, whole or up to a point in time.

    SOURCE is the folder or s3://bucket/prefix of a continuous backup, or the file or
    s3://bucket/key that `ewallet backup export` or `ewallet split` wrote. It needs a new data
    folder (--data-dir) or empty servers (--nats-url), and the new wallet's settings.
    """

    async def run() -> None:
        settings = read_settings(ServerSettings, os.environ)
        secret = None if without_secret else settings.backup_secret
        request = _Request(only_check, until_ms, secret, settings, servers, replicas, nats_server)
        if is_location(source):
            await _from_location(location_at(source), timeline, request)
        elif timeline:
            raise click.UsageError("--timeline needs a continuous backup.")
        elif origin := read_split_file(source, secret if settings.backup else None):
            await _from_split_file(origin, request)
        else:
            await _from_backup_file(source, request)

    started_s = time.monotonic()
    show_copying()
    remedy = "If a disk is full, free some space and run the command again. It resumes."
    run_command(run(), "" if only_check else remedy)
    if only_check:
        click.echo(
            f"{source} is undamaged. `ewallet verify` checks the money rules and a checkpoint."
        )
    else:
        click.echo(f"restored in {time.monotonic() - started_s:.1f} s; now start the wallet")


# --- the sources ---


async def _from_location(location: Location, timeline: str | None, request: _Request) -> None:
    cut = read_cut(location, choose_timeline(location, timeline), request.secret)
    click.echo(
        f"timeline {cut.timeline}: {counted(cut.slots.partition_count, 'partition')}, last cut at"
        f" {format_timestamp(cut.taken_ms)}, --until accepts up to"
        f" {format_timestamp(cut.complete_ms)}"
    )
    history = StoredHistory(location, cut)
    history.check_covers(request.until_ms)
    if request.secret is None:
        _say(
            f"warning: without its secret in EWALLET_BACKUP_SECRET_FILE, {location} is not"
            " authenticated, so all of it is replayed. Whoever can write to it may have changed its"
            " history. Run `ewallet verify` with a checkpoint before you start the proxies."
        )
    has_archive = request.is_embedded or request.settings.archive is not None
    if not has_archive:
        _say("warning: without EWALLET_ARCHIVE, all frames go through NATS, which may take hours.")
    if request.only_check or request.secret is None or not has_archive:
        with shown_progress("checking the journals") as progress:
            await history.check(progress)
    if not has_archive:
        await _append_every_frame(history, request)
        return
    snapshots = SnapshotStore(location, request.secret) if request.secret else None
    origin = await origin_at(location, cut, snapshots, request.until_ms)
    _warn_of_discarded_events(history, request.until_ms)
    if cut.cluster_version < RELEASE:
        _say(
            f"warning: this restore finalizes the upgrade from {cut.cluster_version} to {RELEASE}."
        )
    if not request.only_check:
        await _continue(origin, Archive((location,)), snapshots, request)


async def _from_split_file(origin: Origin, request: _Request) -> None:
    archive = request.settings.archive
    if request.until_ms is not None:
        raise click.UsageError("--until needs a backup. A split file has only the journals' ends.")
    if archive is None:
        raise FatalError(
            "This split file has only the journals' ends. Set EWALLET_ARCHIVE to the old wallet's"
            " archive, which has the rest."
        )
    _warn_of_keys(origin.api_keys)
    if request.only_check:
        await check_past(archive, origin)
    else:
        await _continue(origin, archive, _own_snapshots(request), request)


async def _from_backup_file(file: Path | S3Path, request: _Request) -> None:
    started_s = time.monotonic()
    try:
        found = checked_backup(file)
    except (FatalError, UnsupportedFormatError) as why:
        raise FatalError(f"{file} can't be restored, and nothing was changed. {why}") from why
    click.echo(
        f"checked: {counted(found.partition_count, 'partition')}, complete through"
        f" {format_timestamp(proven_ms(found.tips))}, --until accepts up to"
        f" {format_timestamp(found.complete_ms)}, {time.monotonic() - started_s:.1f} s"
    )
    _warn_of_keys(found.header.api_keys)
    await _append_every_frame(found, request)


def _warn_of_keys(api_keys: str) -> None:
    if api_keys:  # no checkpoint covers them
        _say(
            "warning: this backup has API keys, which only `ewallet split` includes. The restored"
            " wallet accepts them, even if they were revoked since. Review them with `ewallet keys"
            " list` before you start the proxies."
        )


def _warn_of_discarded_events(history: History, until_ms: int | None) -> None:
    if until_ms is not None:
        warn_if_unproven(history, until_ms)
        _say(
            f"warning: a restore to {format_timestamp(until_ms)} discards all later events and"
            " forgets their idempotency keys. A client that retries one of those transfers makes it"
            " again. Cursors and page tokens that point to later events are rejected."
        )


# --- the new wallet ---


async def _continue(
    origin: Origin, source: Archive, snapshots: SnapshotStore | None, request: _Request
) -> None:
    target: SnapshotStore | Path | None = _own_snapshots(request)
    if request.is_embedded:
        folder = open_data_folder(request.servers["data_dir"])
        target = folder.root
        if request.settings.archive is None and not folder.partitions:
            make_folder(folder.store)
            make_folder(folder.archive)
    lacking = origin.partitions
    async with _empty_broker(origin.slots.partition_count, request) as broker:
        if not isinstance(broker.archive, Archive):
            raise OccupiedError
        async with continuing(broker, origin, source, broker.archive):
            if snapshots and target:
                lacking = await hand_over_snapshots(broker, origin, snapshots, target)
    for partition in lacking:
        if (tail := origin.tail_of(partition)).first > 1:
            _say(
                f"{partition_title(partition)} gets no snapshot from a continuous backup, so its"
                f" first start replays {counted(tail.last, 'frame')}."
            )


def _own_snapshots(request: _Request) -> SnapshotStore | None:
    """Return the store from which the new wallet's services fetch."""
    settings = request.settings
    if settings.backup is None or request.secret is None:
        return None
    return SnapshotStore(settings.backup, request.secret, settings.archive)


async def _append_every_frame(history: Backup | StoredHistory, request: _Request) -> None:
    until_ms = request.until_ms
    if until_ms is not None:
        with shown_progress("checking the time") as progress:
            await check_restorable(history, until_ms, progress)
    _warn_of_discarded_events(history, until_ms)
    if not request.only_check:
        async with _empty_broker(history.slots_at(until_ms).partition_count, request) as broker:
            with shown_progress("restoring") as progress:
                await restore_into(broker, history, until_ms, progress)


@asynccontextmanager
async def _empty_broker(partition_count: int, request: _Request) -> AsyncIterator[NatsBroker]:
    async with AsyncExitStack() as stack:
        if request.is_embedded:
            alone = server_on(request.servers["data_dir"], partition_count, request.nats_server)
            await stack.enter_async_context(alone)
        connecting = connected(
            "restore", request.servers, replicas=request.replicas, append_timeout_s=APPEND_TIMEOUT_S
        )
        yield await stack.enter_async_context(connecting)
