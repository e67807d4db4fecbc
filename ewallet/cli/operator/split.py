"""`ewallet split`: in place for an embedded wallet, and through a file for a cluster."""

import asyncio
import os
import secrets
import shutil
import tempfile
import time
from collections.abc import Mapping
from enum import Enum, auto
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, Final, NamedTuple

import click

from contracts.limits import PARTITION_COUNT_MAX
from contracts.partitions import all_partitions
from contracts.slot_map import SlotMap
from contracts.subjects import LEASES_STREAM, journal_stream
from ewallet.backup.continuation import continuing
from ewallet.backup.embedded import locked_server
from ewallet.backup.restore import APPEND_TIMEOUT_S
from ewallet.backup.split import Split
from ewallet.backup.split_cost import SplitCost, cpu_factor, crossing_share, estimate
from ewallet.backup.split_file import encode_split_file
from ewallet.cli.operator.backup import opened_target
from ewallet.cli.operator.connection import (
    NICENESS,
    connected,
    marks_folder,
    nats_options,
    run_command,
)
from ewallet.cli.operator.history import PathOrS3, show_copying, shown_progress
from ewallet.cli.options import setting
from ewallet.cli.tables import counted
from ewallet.host.data_folder import (
    DataFolder,
    finish_split,
    is_locked,
    lock_folder,
    open_data_folder,
)
from ewallet.host.split_draft import link_files, new_draft, share_history
from ewallet.nats.binary import find_nats_server
from infra.backup.archive import Archive, in_archive_thread
from infra.backup.locations import Folder
from infra.backup.snapshot_store import SnapshotStore
from infra.broker.nats.broker import NatsBroker
from infra.broker.port import Broker, BrokerError, Extent, FatalBrokerError, JournalLostError
from infra.broker.slot_map import read_slot_map
from infra.runtime.ownership import check_owner
from infra.runtime.process import FatalError
from infra.runtime.settings import ServerSettings, read_settings
from infra.storage.checked_file import CorruptFileError, make_folder
from infra.storage.s3 import S3Path
from writer.leadership.leases import LEASE_MS

_LISTED_COUNTS: Final = 4

_NEEDS_ARCHIVE: Final = "Only a cluster with EWALLET_ARCHIVE is split without copying its past."

_say: Final = partial(click.echo, err=True)
"""Prints to stderr, because the file may go to stdout."""


class _Mode(Enum):
    SPLIT = auto()
    PREPARE = auto()
    DRY_RUN = auto()


class _Plan(NamedTuple):
    split: Split
    archive: Archive | None
    """Where the past goes. Without one, all of it goes through a backup file."""
    cost: SplitCost


@click.command()
@click.option(  # not a setting: EWALLET_PARTITIONS is the present number
    "--partitions",
    "partition_count",
    type=click.IntRange(1, PARTITION_COUNT_MAX),
    required=True,
    help="The new number of partitions: a multiple of the present one.",
)
@click.option(
    "--dry-run", "is_dry_run", is_flag=True, help="Only show the cost. The wallet may be running."
)
@click.option(
    "--prepare",
    "is_preparation",
    is_flag=True,
    help="Only copy the past out of NATS, which shortens the pause. The wallet may be running.",
)
@click.option(
    "--output",
    type=PathOrS3(path_type=Path, allow_dash=True),
    help="With --nats-url: a new file, s3://bucket/key, or - for stdout.",
)
@nats_options
@setting("--nats-server", help="The nats-server to run, instead of one on the PATH.")
def split(
    *,
    partition_count: int,
    is_dry_run: bool,
    is_preparation: bool,
    output: Path | S3Path | None,
    nats_server: str | None,
    **servers: Any,
) -> None:
    """Grow a stopped wallet to more partitions.

    An embedded wallet is split in its data folder, which keeps the old wallet for a rollback. For a
    cluster (--nats-url), the command writes a file to --output, which you restore into
    empty servers. If it is interrupted, run it again.
    """
    show_copying()
    mode = _Mode.PREPARE if is_preparation else _Mode.SPLIT
    if is_dry_run:
        mode = _Mode.DRY_RUN
    if not servers["nats_url"]:
        if output is not None:
            raise click.UsageError("--output needs --nats-url: a data folder is split in place.")
        run_command(_split_embedded(partition_count, servers, nats_server, mode))
    elif mode is not _Mode.SPLIT:
        run_command(_look_ahead(partition_count, servers, None, mode))
    elif output is None:
        raise click.UsageError("With --nats-url, name the backup to write with --output.")
    else:
        run_command(_split_cluster(partition_count, servers, output))


# --- an embedded wallet ---


async def _split_embedded(
    partition_count: int, servers: Mapping[str, Any], nats_server: str | None, mode: _Mode
) -> None:
    started_s = time.monotonic()
    folder = DataFolder(servers["data_dir"].expanduser().absolute())
    if not folder.partitions:
        raise FatalError(
            f"There is no wallet in {folder.root}. Name its data folder with --data-dir, or a"
            " cluster with --nats-url."
        )
    if is_locked(folder):
        if not _is_due(folder.partitions, partition_count):
            return
        if mode is not _Mode.SPLIT:
            await _look_ahead(partition_count, servers, folder, mode)
            return
    open_data_folder(folder.root)  # its logs may have been deleted
    lock = await _lock_stopped(folder)  # which finishes or deletes an interrupted split
    if not _is_due(folder.partitions, partition_count):
        return
    binary = find_nats_server(nats_server, folder)
    if mode is not _Mode.SPLIT:
        async with locked_server(binary, folder, lock, folder.partitions):
            await _look_ahead(partition_count, servers, folder, mode)
        return
    rollback = folder.before_split(folder.partitions)
    try:
        with new_draft(folder) as draft:
            await _build(draft, folder, partition_count, binary, lock)
    except FatalBrokerError:
        raise
    except (BrokerError, CorruptFileError, OSError) as error:
        raise FatalError(
            f"The split failed, and the wallet is unchanged: {error}. Check that the disk has room,"
            " and run the command again."
        ) from error
    finish_split(folder)
    _say(
        f"split into {partition_count} partitions in {time.monotonic() - started_s:.1f} s; now"
        " start the wallet, with EWALLET_PARTITIONS unset or at the new number\n"
        f"The old wallet is in {rollback}, for a rollback. It gets no payments that are made after"
        " the split. Delete it when you no longer need it."
    )


async def _lock_stopped(folder: DataFolder) -> int:
    try:
        return await lock_folder(folder)
    except FatalError:
        raise FatalError(
            f"The wallet in {folder.root} is running, or another command uses it. Stop it first."
            " With --prepare or --dry-run, it may keep running."
        ) from None


async def _build(
    draft: DataFolder, old: DataFolder, partition_count: int, binary: Path, lock: int
) -> None:
    """Fill the draft with the new wallet. Both servers inherit the lock of the old one."""
    async with (
        locked_server(binary, old, lock, old.partitions),
        connected("split", {"data_dir": old.root}) as broker,
    ):
        plan = await _plan(broker, partition_count, old, old.root)
        origin = await plan.split.origin(_opened_archive(plan, old))
    archive = read_settings(ServerSettings, os.environ).archive
    if archive is None:
        make_folder(draft.store)
        link_files(old.archive if old.archive.exists() else old.split_parts, draft.archive)
        archive = Archive((Folder(draft.archive),))
    async with (
        locked_server(binary, draft, lock, partition_count, is_durable=False),
        connected("split", {"data_dir": draft.root}, append_timeout_s=APPEND_TIMEOUT_S) as broker,
        continuing(broker, origin, archive, archive),
    ):
        for partition in origin.partitions:
            share_history(old, draft, origin.parent_of(partition), partition)


# --- a cluster ---


async def _split_cluster(
    partition_count: int, servers: Mapping[str, Any], output: Path | S3Path
) -> None:
    async with connected("split", servers) as broker:
        if not _is_due((await read_slot_map(broker)).partition_count, partition_count):
            return
        renewal_count = await _renewal_count(broker)
        await asyncio.sleep(2 * LEASE_MS / 1_000)
        await _check_no_writer(broker, renewal_count)
        plan = await _plan(broker, partition_count, None, marks_folder(servers))
        if plan.split.data_dir:
            check_owner(plan.split.data_dir)
        where, opened = opened_target(output)
        if isinstance(where, Path) and plan.archive is None:
            _check_room(where.parent, plan.cost.read_bytes)
        with opened as file:
            await _write(plan, file)
            await _check_no_writer(broker, renewal_count)  # one may have started meanwhile
    _say(
        f"{where}: the wallet with {partition_count} partitions, and its API keys. Next:\n"
        "1. Stop the old NATS servers. Their data is unchanged: keep it for a rollback.\n"
        f"2. Start empty NATS servers, configured with EWALLET_PARTITIONS={partition_count}.\n"
        "3. Run `ewallet restore` with this file, and the same archive, backup and secret.\n"
        f"4. Start all services with EWALLET_PARTITIONS={partition_count} and empty data folders."
    )


async def _write(plan: _Plan, file: BinaryIO) -> None:
    if plan.archive is None:
        with shown_progress("reading the journals") as progress:
            await plan.split.write_backup(file, progress)
    else:
        secret = read_settings(ServerSettings, os.environ).backup_secret
        file.write(encode_split_file(await plan.split.origin(plan.archive), secret))


async def _renewal_count(broker: Broker) -> int:
    """Return how many leases have been stored. Every running writer adds five a second."""
    try:
        return await broker.last_sequence(LEASES_STREAM)
    except JournalLostError:  # it is in memory, and no writer has run since NATS started
        return 0


async def _check_no_writer(broker: Broker, renewal_count: int) -> None:
    if await _renewal_count(broker) > renewal_count:
        raise FatalError(
            "A writer is running, and the new wallet would lack its payments. Stop the proxies,"
            " then all writers, and run the command again. With --prepare or --dry-run, they may"
            " keep running."
        )


# --- both ---


def _is_due(present: int, wanted: int) -> bool:
    """Return False, and say so, if the number is reached. Raise FatalError if it can't be."""
    if wanted == present:
        _say(f"The wallet has {counted(present, 'partition')} already.")
        return False
    if wanted % present:
        valid = range(2 * present, PARTITION_COUNT_MAX + 1, present)
        listed = ", ".join(map(str, valid[:_LISTED_COUNTS]))
        if len(valid) > _LISTED_COUNTS:
            listed += f", … {valid[-1]}"
        raise FatalError(
            f"The wallet has {present} partitions, and can grow only to a multiple of that, up to"
            f" {PARTITION_COUNT_MAX}. "
            + (f"Choose one of {listed}." if valid else "There is none.")
        )
    return True


async def _look_ahead(
    partition_count: int, servers: Mapping[str, Any], folder: DataFolder | None, mode: _Mode
) -> None:
    """Show the plan, and prepare the split if that is the `mode`."""
    async with connected("split", servers) as broker:
        if not _is_due((await read_slot_map(broker)).partition_count, partition_count):
            return
        plan = await _plan(broker, partition_count, folder, marks_folder(servers))
        if mode is _Mode.PREPARE:
            started_s = time.monotonic()
            os.nice(NICENESS)
            await plan.split.prepare(_opened_archive(plan, folder))
            _say(
                f"prepared in {time.monotonic() - started_s:.1f} s; now stop the wallet, and run"
                " the command without --prepare"
            )


def _opened_archive(plan: _Plan, folder: DataFolder | None) -> Archive:
    if plan.archive is None:
        raise FatalError(f"There is nothing to prepare. {_NEEDS_ARCHIVE}")
    if folder:
        open_data_folder(folder.root)  # which checks its owner
        make_folder(folder.split_parts)
    return plan.archive


async def _plan(
    broker: NatsBroker, partition_count: int, folder: DataFolder | None, data_dir: Path | None
) -> _Plan:
    """Print the cost of a split. Raise FatalError if it can't begin. A cluster has no `folder`."""
    old = await read_slot_map(broker)
    extents = await _extents(broker, old.partition_count)
    if extents[0].may_truncate and broker.archive is None:
        raise FatalError("This wallet has an archive. Set EWALLET_ARCHIVE as for its writers.")
    archive = broker.archive if isinstance(broker.archive, Archive) else None
    snapshots = None
    if folder:
        archive = archive or Archive((Folder(folder.split_parts),))
    else:
        settings = read_settings(ServerSettings, os.environ)
        if settings.backup and settings.backup_secret:
            snapshots = SnapshotStore(settings.backup, settings.backup_secret, archive)
    archived = None
    if archive:
        archived = await in_archive_thread(_archived_counts, archive, extents)
    if data_dir:
        scratch = DataFolder(data_dir).split_draft / "scratch"
    else:
        scratch = Path(tempfile.gettempdir(), f"ewallet-split-{secrets.token_hex(8)}")
    slots = SlotMap(partition_count, old.partition_counts)
    cost = estimate(extents, partition_count, archived)
    plan = _Plan(Split(broker, slots, scratch, data_dir, snapshots), archive, cost)
    _show(plan, folder)
    return plan


def _archived_counts(archive: Archive, extents: Mapping[int, Extent]) -> dict[int, int]:
    """Return the number of each journal's messages before its newest part."""
    names = {partition: extent.archived_as for partition, extent in extents.items()}
    return {partition: max(archive.parts(name), default=1) - 1 for partition, name in names.items()}


def _show(plan: _Plan, folder: DataFolder | None) -> None:
    """Print a plan. Raise FatalError if a data folder lacks the room for it."""
    cost = plan.cost
    before, after = plan.split.slots.partition_counts[-2:]
    part_bytes = cost.read_bytes + cost.written_bytes
    has_own_archive = folder is not None and not os.environ.get("EWALLET_ARCHIVE")
    _say(f"split    from {counted(before, 'partition')} to {after}")
    if plan.archive is None:
        store_bytes = cost.written_bytes * 4 // 3  # nats-server uses three quarters of a disk
        _say(
            f"disk     {_size(cost.read_bytes)} for the file, {_size(store_bytes)} per NATS server"
        )
        _say(f"pause    at least {_duration(cost.duration_s)}, plus a replay. {_NEEDS_ARCHIVE}")
    else:
        _say(f"disk     up to {_size(part_bytes)} of journal parts")
        pause = f"pause    about {_duration(cost.duration_s)}"
        if folder is None:
            pause += ", plus fetching snapshots" if plan.split.snapshots else ", plus a replay"
        if cost.read_bytes > 2 * before * plan.archive.part_bytes:
            pause += "; less after --prepare"
        _say(pause)
        if not has_own_archive:
            _say("archive  never delete the old wallet's folders: the new journals continue them")
    _say(f"history  writers and readers need up to {after // before} times their disk and memory")
    _say(
        f"CPU      about {cpu_factor(before, after):.1f} times as much per single transfer:"
        f" {crossing_share(after):.0%} of those between random accounts will cross"
        f" partitions, instead of {crossing_share(before):.0%}"
    )
    if folder:
        history_bytes = after // before * sum(map(_size_of, folder.history.glob("*/*")))
        _check_room(folder.root, history_bytes + (part_bytes if has_own_archive else 0))


async def _extents(broker: Broker, partition_count: int) -> dict[int, Extent]:
    partitions = all_partitions(partition_count)
    return {each: await broker.extent(journal_stream(each)) for each in partitions}


def _check_room(folder: Path, needed_bytes: int) -> None:
    free_bytes = shutil.disk_usage(folder).free
    if free_bytes < needed_bytes:
        raise FatalError(
            f"The split needs {_size(needed_bytes)} in {folder}, and only {_size(free_bytes)} is"
            " free. Nothing was changed. Free up space, or choose fewer partitions."
        )
    _say(f"room     {_size(needed_bytes)} needed, {_size(free_bytes)} free")


def _size_of(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:  # a running wallet has compacted it
        return 0


def _size(byte_count: int) -> str:
    return f"{byte_count / 1e9:.1f} GB" if byte_count >= 1e9 else f"{byte_count / 1e6:.1f} MB"  # noqa: PLR2004


def _duration(seconds: float) -> str:
    return f"{seconds / 60:.0f} min" if seconds >= 120 else f"{seconds:.0f} s"  # noqa: PLR2004
