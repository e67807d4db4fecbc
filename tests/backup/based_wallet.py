"""Running wallets in memory that lose their backup, and start it afresh."""

import asyncio
import shutil
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from backup.base import BaseDraft, describe_loss, record_base, take_base
from backup.base_retirement import is_recovered, needed_base
from backup.history.running import WalletHistory
from backup.history.snapshots import wallet_messages
from backup.history.stored import StoredHistory
from backup.history.stored_cuts import Cut, read_cut
from backup.restore.journals import continuing, hand_over_base
from backup.restore.split import Split
from backup.service.cut_writer import CutWriter
from backup.service.limits import CutLimits
from backup.service.refill import refill
from contracts.chain import tip_after
from contracts.messages.commands import OpenAccount
from contracts.partitions import all_partitions
from contracts.slot_map import SlotMap
from contracts.subjects import journal_stream
from infra.backup.archive import Archive
from infra.backup.base import Base
from infra.backup.inventory import Hole
from infra.backup.locations import Folder
from infra.backup.snapshot_store import Role, SnapshotStore
from infra.broker.port import Broker
from infra.broker.slot_map import ensure_slot_map
from infra.recovery.backup_check import wallet_base, wallet_timeline
from proxy.gateway.gateway import Gateway
from reader.core.lineage import Cursor
from rig.in_memory import Services, submit
from tests.backup.backup_world import Frames
from tests.backup.growing_wallet import SECRET
from tests.backup.snapshot_world import move_money
from tests.backup.split_world import IDS, archive_in, empty_world, split_origin

TRUNCATION_S = 60
"""Long enough for a leader to get new snapshots, and then to truncate."""


def use_backup(world: Services, archive: Archive) -> Services:
    """Give a world's writers and readers a backup, so that they truncate, and fetch snapshots."""
    world.archive = archive
    world.settings = replace(world.settings, archive=archive, backup_secret=SECRET)
    return world


async def backed_up_world(root: Path, partition_count: int) -> Services:
    """Return a stopped, empty wallet whose backup is `root / "backup"`. It needs virtual time."""
    world = use_backup(Services(root / "data", partition_count), archive_in(root / "backup"))
    world.server.generation = 1
    await world.connect().ensure_streams(partition_count)
    await ensure_slot_map(world.connect(), world.slots)
    return world


async def open_accounts(gateway: Gateway) -> None:
    await submit(gateway, *(OpenAccount(each, "USD", 10_000) for each in IDS))


def archive_of(world: Services) -> Archive:
    assert world.archive is not None
    return world.archive


def folder_of(world: Services) -> Path:
    location = archive_of(world).location
    assert isinstance(location, Folder)
    return location.path


async def back_up(world: Services, secret: str = SECRET) -> Cut:
    """Store a cut, as a new backup service would, and return it with all its messages."""
    archive = archive_of(world)
    limits = CutLimits(part_bytes=archive.part_bytes)
    broker = world.connect()
    async with CutWriter(broker, archive.location, secret, archive=archive, limits=limits) as cuts:
        await cuts.catch_up()
    return read_cut(archive.location, await wallet_timeline(broker), secret)


async def holes_of(world: Services, secret: str = SECRET) -> list[Hole]:
    """Return what a backup service reports after a cut."""
    return await refill(world.connect(), archive_of(world), await back_up(world, secret), secret)


async def firsts_in_nats(world: Services) -> list[int]:
    streams = map(journal_stream, all_partitions(world.slots.partition_count))
    return [(await world.connect().extent(each)).first for each in streams]


async def back_up_and_truncate(world: Services) -> None:
    """Let the running leaders truncate what a new cut has stored."""
    before = await firsts_in_nats(world)
    await back_up(world)
    await asyncio.sleep(TRUNCATION_S)
    assert (await firsts_in_nats(world))[0] > before[0]


def lose_backup(world: Services) -> None:
    shutil.rmtree(folder_of(world))
    folder_of(world).mkdir()


async def new_base(world: Services) -> Base:
    """Do what `ewallet backup base --accept-loss` does to a running wallet."""
    scratch = folder_of(world).with_name("scratch")
    shutil.rmtree(scratch, ignore_errors=True)
    scratch.mkdir()
    base = await take_base(world.connect(), archive_of(world), SECRET, world.slots, scratch)
    assert await holes_of(world) == []
    return base


async def loss_of(world: Services) -> str:
    """Return what `ewallet backup base` says is lost."""
    scratch = folder_of(world).parent
    return await describe_loss(world.connect(), archive_of(world), SECRET, world.slots, scratch)


async def forge_base(world: Services, base: Base, roles: Sequence[Role]) -> None:
    """Replace a base by one in which 900 have moved, as an operator with the secret could."""
    archive = archive_of(world)
    store = SnapshotStore(archive.location)
    draft = BaseDraft(folder_of(world).with_name("forged"), base.slots)
    for partition, journal in base.journals.items():
        for manifest in journal.snapshots:
            store.download(manifest, draft.folder(partition, manifest.role))
            draft.add(partition, manifest.journal, journal.first_part)
            draft.ends[partition] = Cursor(manifest.tip, manifest.stream_sequence)
    for role in roles:
        move_money(draft.folder(0, role), role, {IDS[0]: -900, IDS[1]: 900})
    shutil.rmtree(folder_of(world) / "recent/1/bases")
    shutil.rmtree(folder_of(world) / "bases")
    await record_base(world.connect(), archive, await draft.upload(archive.location), SECRET)


async def wallet_history(world: Services) -> WalletHistory:
    """Return what commands read from the wallet itself."""
    location = archive_of(world).location
    broker = world.connect()
    base = await wallet_base(broker, location, SECRET)
    if base and await is_recovered(broker, location, SECRET, base):
        base = None
    count = world.slots.partition_count
    store = SnapshotStore(location)
    return WalletHistory(broker, count, close_timeout_s=None, base=base, store=store)


async def stored_history(world: Services) -> StoredHistory:
    """Return what commands read from its location, after a new cut."""
    location = archive_of(world).location
    cut = await back_up(world)
    return StoredHistory(location, cut, await needed_base(location, cut, SECRET))


async def history_from_base(
    broker: Broker, slots: SlotMap, past: Frames, folder: Path, partition_count: int = 0
) -> WalletHistory:
    """Return the history in a broker, with a base after the frames of a consistent cut.

    `slots` is the slot map at that cut. The broker must have no fenced frames.
    """
    draft = BaseDraft(folder / "scratch", slots)
    ends = {}
    for partition in all_partitions(slots.partition_count):
        journal = [data for number, data in past if number == partition]
        draft.add(partition, f"{journal_stream(partition)}-1", max(len(journal), 1))
        if journal:
            ends[partition] = Cursor(tip_after(journal[-1]), len(journal))
    await draft.advance(ends, lambda partition: wallet_messages(broker, partition))
    location = archive_in(folder / "backup").location
    return WalletHistory(
        broker,
        partition_count or slots.partition_count,
        close_timeout_s=None,
        base=await draft.upload(location),
        store=SnapshotStore(location),
    )


async def split_with_base(world: Services, partition_count: int, base: Base | None) -> Services:
    """Split a stopped wallet, and return its successor in the same location."""
    archive = archive_of(world)
    root = folder_of(world).parent
    slots = SlotMap(partition_count, world.slots.partition_counts)
    store = SnapshotStore(archive.location, SECRET)
    scratch = root / f"split-{partition_count}"
    stopped = Split(world.connect(), slots, scratch, snapshots=store, now_ms=world.now_ms)
    origin = await split_origin(stopped, archive)
    new = use_backup(empty_world(origin, root / str(partition_count), archive), archive)
    async with continuing(new.connect(), origin, archive, archive, base):
        await hand_over_base(new.connect(), base, archive, archive, SECRET)
    return new
