"""A wallet of cores in memory, with a backup in a folder."""

from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

from backup.history.snapshots import SnapshotBuilder, SnapshotPublisher
from backup.history.stored_cuts import Cut, read_cut
from backup.restore.journals import continuing
from backup.restore.origin import Origin
from backup.restore.split import Split
from backup.service.cut_writer import CutWriter
from backup.service.limits import CutLimits
from contracts.messages.commands import OpenAccount
from contracts.partitions import all_partitions
from contracts.slot_map import SlotMap
from contracts.subjects import API_KEYS_SUBJECT
from infra.backup.archive import Archive
from infra.backup.locations import Folder
from infra.backup.snapshot_store import SnapshotStore
from infra.broker.slot_map import ensure_slot_map
from rig.in_memory import Services
from tests.backup import backup_world
from tests.backup.backup_world import frames_of, store, until
from tests.backup.split_world import archive_in, empty_world, split_origin, stopped
from tests.writer.world import transfer
from writer.service.archiver import Archiver

SECRET = "s" * 32
IDS = [SlotMap(4, (1, 2)).any_account_of(partition) for partition in range(4)]


@dataclass
class ArchivedWallet:
    """Writers' cores, whose frames go to a broker that has one folder as archive and backup."""

    root: Path
    cores: backup_world.History
    world: Services
    stored_count: int = 0

    @property
    def location(self) -> Folder:
        return Folder(self.root / "backup")

    @property
    def archive(self) -> Archive:
        return archive_in(self.location.path)

    @property
    def snapshots(self) -> SnapshotStore:
        return SnapshotStore(self.location, SECRET)

    async def trade(self, amount: int = 1) -> None:
        """Pay between all accounts, and end with a fenced frame."""
        for payer, payee in pairwise(IDS * 2):
            self.cores.pass_time(10)
            self.cores.command(transfer(payer, payee, amount, f"t{self.cores.now_ms}"))
        self.cores.settle()
        fenced = 0, self.cores.journals[0][0]
        await store(self.world.connect(), [*self.cores.written[self.stored_count :], fenced])
        self.stored_count = len(self.cores.written)

    async def split(self, partition_count: int) -> Origin:
        self.cores.split(partition_count)
        self.stored_count += partition_count
        slots = SlotMap(partition_count, self.world.slots.partition_counts)
        at_ms = self.cores.now_ms
        split = Split(self.world.connect(), slots, self.root / "scratch", now_ms=lambda: at_ms)
        origin = await split_origin(split, self.archive)
        self.world = await self.continued(origin)
        return origin

    async def back_up(self, *, with_snapshots: bool = False, secret: str = SECRET) -> Cut:
        limits = CutLimits(part_bytes=self.archive.part_bytes)
        async with CutWriter(self.world.connect(), self.location, secret, limits=limits) as service:
            await service.advance()
        cut = read_cut(self.location, str(self.world.server.generation), secret)
        if with_snapshots:
            builder = SnapshotBuilder(self.snapshots, self.root / "service")
            await SnapshotPublisher([builder], 1).publish(cut)
        return cut

    async def truncate(self) -> None:
        """Let NATS drop all the parts that it may."""
        archiver = Archiver(self.world.connect(), self.archive, {})
        for partition in all_partitions(self.world.slots.partition_count):
            while await archiver.truncate_if_due(partition):
                pass

    async def continued(self, origin: Origin, archive: Archive | None = None) -> Services:
        archive = archive or self.archive
        world = empty_world(origin, self.root / "new", archive)
        async with continuing(world.connect(), origin, self.archive, archive):
            return world

    async def check_has_history(self, world: Services, until_ms: int = 10**12) -> None:
        assert sorted(await frames_of(stopped(world))) == sorted(
            until(self.cores.written[: self.stored_count], until_ms)
        )


async def new_wallet(root: Path, generation: int = 1, amount: int = 1) -> ArchivedWallet:
    wallet = ArchivedWallet(root, backup_world.History(1), Services(root / "first"))
    wallet.world.server.generation = generation
    broker = wallet.world.connect()
    await broker.ensure_streams(1)
    await ensure_slot_map(broker, SlotMap(1))
    await broker.put(API_KEYS_SUBJECT, b"[keys]")
    for each in IDS:
        wallet.cores.command(OpenAccount(each, "USD", 100))
    await wallet.trade(amount)
    return wallet


def files_in(folder: Path) -> dict[Path, bytes]:
    return {path: path.read_bytes() for path in folder.rglob("*") if path.is_file()}
