"""`ewallet split`: a backup that ends with the split, and for an embedded wallet its restore."""

import asyncio
import shutil
import time
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, Final, NamedTuple

import click

from contracts.limits import PARTITION_COUNT_MAX
from contracts.partitions import COORDINATOR, all_partitions, partition_title
from contracts.slot_map import SlotMap
from contracts.subjects import LEASES_STREAM, journal_stream
from ewallet.backup.embedded import locked_server
from ewallet.backup.restore import APPEND_TIMEOUT_S, restore_into
from ewallet.backup.split import write_split_backup
from ewallet.backup.split_cost import SplitCost, crossing_share, estimate
from ewallet.cli.operator.backup import opened_target
from ewallet.cli.operator.connection import connected, marks_folder, nats_options, run_command
from ewallet.cli.operator.history import PathOrS3, checked_backup, shown_progress
from ewallet.cli.options import setting
from ewallet.cli.tables import counted
from ewallet.embedded.data_folder import (
    DataFolder,
    finish_split,
    is_locked,
    lock_folder,
    open_data_folder,
)
from ewallet.embedded.split_draft import new_draft, share_history
from ewallet.nats.binary import find_nats_server
from infra.broker.nats.broker import NatsBroker
from infra.broker.port import Broker, BrokerError, Extent, FatalBrokerError, JournalLostError
from infra.broker.slot_map import read_slot_map
from infra.runtime.process import FatalError
from infra.storage.s3 import S3Path
from writer.leadership.leases import LEASE_MS

_LISTED_COUNTS: Final = 4

_say: Final = partial(click.echo, err=True)
"""Prints to stderr, because the split backup may go to stdout."""


class _Plan(NamedTuple):
    slots: SlotMap
    """The slot map after the split."""
    extents: Mapping[int, Extent]
    """The journals before it, with the coordinator's."""
    cost: SplitCost

    @property
    def old_count(self) -> int:
        return self.slots.former_counts[-1]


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
    output: Path | S3Path | None,
    nats_server: str | None,
    **servers: Any,
) -> None:
    """Grow a stopped wallet to more partitions.

    An embedded wallet is split in its data folder, which keeps the old wallet for a rollback. For a
    cluster (--nats-url), the command writes a backup of the new wallet to --output, which you
    restore into empty servers. If it is interrupted, run it again.
    """
    if not servers["nats_url"]:
        if output is not None:
            raise click.UsageError("--output needs --nats-url: a data folder is split in place.")
        run_command(_split_embedded(partition_count, servers, nats_server, is_dry_run=is_dry_run))
    elif is_dry_run:
        run_command(_show_plan(partition_count, servers, None))
    elif output is None:
        raise click.UsageError("With --nats-url, name the backup to write with --output.")
    else:
        run_command(_split_cluster(partition_count, servers, output))


# --- an embedded wallet ---


async def _split_embedded(
    partition_count: int, servers: Mapping[str, Any], nats_server: str | None, *, is_dry_run: bool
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
        if is_dry_run:
            await _show_plan(partition_count, servers, folder)
            return
    open_data_folder(folder.root)  # its logs may have been deleted
    lock = await _lock_stopped(folder)  # which finishes or deletes an interrupted split
    if not _is_due(folder.partitions, partition_count):
        return
    binary = find_nats_server(nats_server, folder)
    if is_dry_run:
        async with locked_server(binary, folder, lock, folder.partitions):
            await _show_plan(partition_count, servers, folder)
        return
    rollback = folder.before_split(folder.partitions)
    try:
        with new_draft(folder) as draft:
            await _build(draft, folder, partition_count, binary, lock)
    except FatalBrokerError:
        raise
    except (BrokerError, OSError) as error:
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
            " With --dry-run, it may keep running."
        ) from None


async def _build(
    draft: DataFolder, old: DataFolder, partition_count: int, binary: Path, lock: int
) -> None:
    """Fill the draft with the new wallet. Both servers inherit the lock of the old one."""
    path = draft.root / "split.backup"
    async with (
        locked_server(binary, old, lock, old.partitions),
        connected("split", {"data_dir": old.root}) as broker,
    ):
        plan = await _plan(broker, partition_count, old)
        with path.open("wb") as file:
            await _write_backup(broker, plan, old.root, file)
    backup = checked_backup(path)
    async with (
        locked_server(binary, draft, lock, partition_count, is_durable=False),
        connected("split", {"data_dir": draft.root}, append_timeout_s=APPEND_TIMEOUT_S) as broker,
    ):
        with shown_progress("writing the new journals") as progress:
            await restore_into(broker, backup, None, progress)
        extents = await _extents(broker, plan.old_count)
    path.unlink()
    for parent, extent in plan.extents.items():
        if parent == COORDINATOR:
            partitions, split_frames = [parent], 0
        else:
            partitions, split_frames = [*range(parent, partition_count, plan.old_count)], 1
        if extents[parent].last == extent.last + split_frames:
            share_history(old, draft, parent, partitions)
        else:
            _say(
                f"{partition_title(parent)}: its journal had fenced or duplicate frames, which were"
                " left out. The first start takes longer, because it rebuilds the history files."
            )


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
        plan = await _plan(broker, partition_count, None)
        where, opened = opened_target(output)
        if isinstance(where, Path):
            _check_room(where.parent, plan.cost.file_bytes)
        with opened as file:
            await _write_backup(broker, plan, marks_folder(servers), file)
            await _check_no_writer(broker, renewal_count)  # one may have started meanwhile
    _say(
        f"{where}: the wallet with {partition_count} partitions, and its API keys. Next:\n"
        "1. Stop the old NATS servers. Their data is unchanged: keep it for a rollback.\n"
        f"2. Start empty NATS servers, configured with EWALLET_PARTITIONS={partition_count}.\n"
        "3. Run `ewallet restore` with this backup.\n"
        f"4. Start all services with EWALLET_PARTITIONS={partition_count} and empty data folders."
    )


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
            " then all writers, and run the command again. With --dry-run, they may keep running."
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


async def _show_plan(
    partition_count: int, servers: Mapping[str, Any], folder: DataFolder | None
) -> None:
    async with connected("split", servers) as broker:
        if _is_due((await read_slot_map(broker)).partition_count, partition_count):
            await _plan(broker, partition_count, folder)


async def _plan(broker: NatsBroker, partition_count: int, folder: DataFolder | None) -> _Plan:
    """Print the cost of a split. Raise FatalError if it can't begin. A cluster has no `folder`."""
    old = await read_slot_map(broker)
    extents = await _extents(broker, old.partition_count)
    if extents[0].may_truncate and broker.archive is None:
        raise FatalError("This wallet has an archive. Set EWALLET_ARCHIVE as for its writers.")
    history = folder.history.glob("*/*") if folder else ()
    cost = estimate(extents, partition_count, sum(map(_size_of, history)))
    _say(f"split    from {counted(old.partition_count, 'partition')} to {partition_count}")
    if folder:
        _say(
            f"disk     {_size(cost.journal_bytes)} of new journals, {_size(cost.file_bytes)} for a"
            f" temporary file, and later up to {_size(cost.history_bytes)} of history files"
        )
        _say(f"pause    about {_duration(cost.duration_s)}")
    else:
        _say(
            f"disk     {_size(cost.file_bytes)} for the backup, and {_size(cost.journal_bytes)} of"
            f" journals on each new NATS server, which needs {_size(cost.store_bytes)}"
            f" free; writers and readers need {partition_count // old.partition_count} times their"
            " present space"
        )
        _say(
            f"pause    at least {_duration(cost.duration_s)}, plus replication, plus the time that"
            " writers and readers take to replay the journals"
        )
    if broker.archive:
        names = ", ".join(each.archived_as for each in extents.values())
        _say(f"archive  grows by up to {_size(cost.journal_bytes)}; the old wallet keeps {names}")
    _say(
        f"CPU      about {cost.cpu_factor:.1f} times as much per single transfer:"
        f" {crossing_share(partition_count):.0%} of those between random accounts will cross"
        f" partitions, instead of {crossing_share(old.partition_count):.0%}"
    )
    if folder:
        _check_room(folder.root, cost.needed_bytes)
    return _Plan(SlotMap(partition_count, old.partition_counts), extents, cost)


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


async def _write_backup(broker: Broker, plan: _Plan, marks: Path | None, file: BinaryIO) -> None:
    with shown_progress("reading the journals") as progress:
        await write_split_backup(broker, plan.slots, marks, file, progress)


def _size_of(path: Path) -> int:
    try:
        return path.stat().st_size
    except FileNotFoundError:  # a running wallet has compacted it
        return 0


def _size(byte_count: int) -> str:
    return f"{byte_count / 1e9:.1f} GB" if byte_count >= 1e9 else f"{byte_count / 1e6:.1f} MB"  # noqa: PLR2004


def _duration(seconds: float) -> str:
    return f"{seconds / 60:.0f} min" if seconds >= 120 else f"{seconds:.0f} s"  # noqa: PLR2004
