"""Replaces the wallet with one from a backup, by the steps that `ewallet restore` takes."""

from backup.history.stored_cuts import Cut
from backup.restore.completeness import of_takeover, why_incomplete
from backup.restore.journals import check_vacant, continuing, timelines_to_supersede
from backup.restore.origin import Origin
from backup.restore.point import hand_over_snapshots
from backup.restore.takeover import Takeover
from contracts.subjects import journal_stream
from infra.backup.archive import Archive
from infra.backup.inventory import Inventory, describe_holes
from infra.backup.locations import Location
from infra.backup.snapshot_store import SnapshotStore
from infra.recovery.backup_check import wallet_timeline
from simulation.audit.books import check
from simulation.processes import BACKUP_SECRET
from simulation.world import World


def why_lossy(location: Location, cut: Cut) -> str:
    """Return why a restore that takes a location over can't rely on the cut's promise, or ""."""
    return why_incomplete(of_takeover(location, cut, BACKUP_SECRET)._replace(is_split=False))


def plan_takeover(location: Location, split_parent: str | None = None) -> Takeover:
    """Return the timelines that a new wallet replaces in its location, and where they end."""
    superseded = timelines_to_supersede(location, split_parent, may_supersede=True)
    if split_parent:
        return Takeover(superseded)
    return Takeover.fencing(location, superseded, BACKUP_SECRET)


async def restore(world: World, source: Location, cut: Cut, origin: Origin) -> None:
    """Deploy a wallet that begins at `origin`, and is backed up in `world.location`.

    The old wallet must be down. The caller starts the new one.
    """
    world.server.on_stored = None
    takeover = plan_takeover(world.location, cut.timeline if origin.split_frames else None)
    await restore_into(world, world, source, cut, origin, takeover=takeover)


async def restore_into(
    world: World, old: World, source: Location, cut: Cut, origin: Origin, *, takeover: Takeover
) -> None:
    """Like `restore`, from the backup of the wallet in `old`, which may still be running.

    Raise FatalError if one of the superseded timelines has got another cut.
    """
    inventory = Inventory(Archive(source), cut.timeline, BACKUP_SECRET)
    holes = inventory.holes(cut.stored_ends, None)
    check(not holes, f"cut {cut.number} can't be restored without {describe_holes(holes)}")

    server = world.new_server()
    broker = server.connect()
    broker.archive = world.archive
    await check_vacant(broker)
    async with continuing(broker, origin, Archive(source), world.archive):
        await takeover.claim(broker, world.location, BACKUP_SECRET, cut)
        if cut.timeline in takeover.superseded:
            inventory.hand_over(await wallet_timeline(broker), BACKUP_SECRET)
        old_snapshots = SnapshotStore(source, BACKUP_SECRET)
        new_snapshots = SnapshotStore(world.location, BACKUP_SECRET)
        await hand_over_snapshots(broker, origin, old_snapshots, new_snapshots)
    await broker.close()

    for partition in origin.partitions:  # audits see whole journals, as after a truncation
        child = server.streams[journal_stream(partition)]
        parent = old.server.streams[journal_stream(origin.parent_of(partition))]
        child.messages[: child.first - 1] = parent.messages[: child.first - 1]
    world.restored_from = cut
    world.deploy(server, origin.slots)
    for stream in map(journal_stream, sorted(origin.split_frames, reverse=True)):
        world.announce(stream, server.streams[stream].messages[-1])
