"""A running wallet whose backup is lost starts it afresh, and can be restored and split again."""

import asyncio
import errno
import os
import shutil
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from itertools import count
from pathlib import Path
from typing import Any, BinaryIO

import pytest
from msgspec import structs

from backup.base import take_base
from backup.history.snapshots import SnapshotBuilder, SnapshotPublisher
from backup.history.stored_cuts import base_of
from backup.restore.journals import continuing, hand_over_base
from backup.restore.origin import Origin
from backup.restore.point import draft_base, origin_at
from backup.restore.split import Split
from backup.service.cut_writer import CutWriter
from backup.service.limits import CutLimits
from backup.service.refill import copy_base, refill
from contracts.messages.commands import DefineAsset, Transfer
from contracts.messages.queries import AccountsQuery
from contracts.partitions import COORDINATOR
from contracts.slot_map import SlotMap
from contracts.subjects import journal_stream
from infra.backup.base import Base, read_base
from infra.backup.locations import Folder
from infra.backup.snapshot_store import SnapshotStore
from infra.backup.timeline import seal
from infra.recovery.backup_check import backup_fault
from infra.runtime.process import FatalError
from infra.storage.partition_store import history_folder, snapshot_files
from proxy.gateway.gateway import Gateway
from rig.in_memory import Services, submit
from tests.backup.archived_wallet import files_in
from tests.backup.backup_world import frames_of
from tests.backup.based_wallet import (
    TRUNCATION_S,
    archive_of,
    back_up,
    back_up_and_truncate,
    backed_up_world,
    firsts_in_nats,
    folder_of,
    forge_base,
    holes_of,
    lose_backup,
    loss_of,
    new_base,
    open_accounts,
    split_with_base,
    stored_history,
    use_backup,
    wallet_history,
)
from tests.backup.growing_wallet import SECRET
from tests.backup.snapshot_world import move_money, redefine_asset
from tests.backup.split_world import IDS, archive_in, empty_world, started, trade
from tests.support.failing_calls import failing
from tests.support.full_disk import full_disk

pytestmark = pytest.mark.virtual_time


@pytest.fixture
async def world(tmp_path: Path, request: pytest.FixtureRequest) -> Services:
    return await backed_up_world(tmp_path, getattr(request, "param", 1))


async def fill(world: Services, gateway: Gateway) -> list[Transfer]:
    """Trade until only the backup has the oldest parts."""
    await open_accounts(gateway)
    paid = [each for name in "abc" for each in await trade(gateway, name)]
    await back_up_and_truncate(world)
    return paid


async def balances(gateway: Gateway) -> dict[str, int]:
    accounts = await gateway.accounts(AccountsQuery(100))
    return {account_id: each.posted_minor for account_id, each in accounts.items()}


async def check_serves(world: Services, paid: list[Transfer], expected: dict[str, int]) -> None:
    """Start a wallet, and check that it has these balances, and pays no retry again."""
    async with started(world) as gateway:
        assert all(each and each.rejection is None for each in await submit(gateway, *paid))
        assert await balances(gateway) == expected


def parts_of(world: Services) -> list[Path]:
    parts = (folder_of(world) / "EVT_0-1").glob("[0-9]*")
    return sorted(parts, key=lambda path: int(path.name))


async def continued(world: Services, origin: Origin, base: Base | None, name: str) -> Services:
    """Return a new wallet with empty disks, and a location of its own."""
    root = folder_of(world).parent
    archive = archive_in(root / f"{name}-backup")
    new = use_backup(empty_world(origin, root / name, archive), archive)
    broker = new.connect()
    async with continuing(broker, origin, archive_of(world), archive, base):
        await hand_over_base(broker, base, archive_of(world), archive, SECRET)
    return new


async def restored(world: Services, name: str = "new", until_ms: int | None = None) -> Services:
    location = archive_of(world).location
    cut = await back_up(world)
    base = base_of(location, cut, SECRET)
    origin = await origin_at(location, cut, SnapshotStore(location, SECRET), until_ms, base)
    return await continued(world, origin, base, name)


def expire_the_oldest(world: Services) -> None:
    for part in parts_of(world)[:3]:
        part.unlink()


def cut_one_in_half(world: Services) -> None:
    part = parts_of(world)[1]
    part.write_bytes(part.read_bytes()[: part.stat().st_size // 2])


LOSSES: dict[str, Callable[[Services], object]] = {
    "everything": lose_backup,
    "one part": lambda world: parts_of(world)[1].unlink(),
    "half a part": cut_one_in_half,
    "the oldest parts": expire_the_oldest,
    "all parts": lambda world: shutil.rmtree(folder_of(world) / "EVT_0-1"),
}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("world", "loss"),
    [*((1, each) for each in LOSSES), (4, "everything"), (4, "one part")],
    indirect=["world"],
)
async def test_after_a_new_base_a_restore_has_every_balance_and_key(
    world: Services, loss: str
) -> None:
    async with started(world) as gateway:
        paid = await fill(world, gateway)
        assert not await loss_of(world)
        LOSSES[loss](world)
        assert await loss_of(world)
        left = files_in(folder_of(world))
        await new_base(world)
        kept = {path: content for path, content in left.items() if "recent" not in path.parts}
        assert files_in(folder_of(world)).items() >= kept.items()
        assert not await loss_of(world)
        partition_count = world.slots.partition_count
        assert not await backup_fault(world.connect(), archive_of(world), SECRET, partition_count)

        paid += await trade(gateway, "after")
        await back_up_and_truncate(world)
        expected = await balances(gateway)
    assert await frames_of(await stored_history(world)) == await frames_of(
        await wallet_history(world)
    )
    new = await restored(world)
    await check_serves(new, paid, expected)
    assert await holes_of(new) == []


@pytest.mark.slow
@pytest.mark.parametrize("world", [4], indirect=True)
async def test_a_base_under_load_is_a_consistent_cut_that_can_be_split(world: Services) -> None:
    paid: list[Transfer] = []
    is_done = asyncio.Event()

    async def keep_paying(gateway: Gateway) -> None:
        for number in count():
            paid.append(Transfer(IDS[number % 8], IDS[(number + 3) % 8], 1, "USD", f"n{number}"))
            await submit(gateway, paid[-1])
            await asyncio.sleep(0.1)
            if is_done.is_set():
                return

    async with started(world) as gateway:
        paid += await fill(world, gateway)
        lose_backup(world)
        paying = asyncio.create_task(keep_paying(gateway))
        base = await new_base(world)
        is_done.set()
        await paying
        await asyncio.sleep(5)
        expected = await balances(gateway)
    archive = archive_of(world)
    store = SnapshotStore(archive.location, SECRET)
    scratch = folder_of(world).with_name("split")
    split = Split(world.connect(), SlotMap(8, (4,)), scratch, snapshots=store, now_ms=world.now_ms)
    origin = await origin_at(archive.location, await split.store(archive, SECRET), None)
    new = await continued(world, origin, base, "eight")
    await check_serves(new, paid, expected)
    assert await frames_of(await stored_history(new)) == await frames_of(await wallet_history(new))
    await check_serves(await restored(new, "again"), paid, expected)


@pytest.mark.slow
async def test_a_restore_goes_back_to_the_base_and_no_further(world: Services) -> None:
    async with started(world) as gateway:
        paid = await fill(world, gateway)
        lose_backup(world)
        base = await new_base(world)
        expected = await balances(gateway)
        await asyncio.sleep(1)
        await trade(gateway, "after")
    await check_serves(await restored(world, until_ms=base.at_ms), paid, expected)
    with pytest.raises(FatalError, match="history begins at"):
        await restored(world, "earlier", base.at_ms - 1)


@pytest.mark.slow
async def test_processes_that_were_away_catch_up_from_the_base(world: Services) -> None:
    away = world.settings.data_dir.with_name("away")
    world.stops_cleanly = True
    async with started(world) as gateway:
        await open_accounts(gateway)
    shutil.copytree(world.settings.data_dir, away)
    async with started(world) as gateway:
        paid = await fill(world, gateway)
        lose_backup(world)
        await new_base(world)
        expected = await balances(gateway)
    shutil.rmtree(world.settings.data_dir)
    away.rename(world.settings.data_dir)
    await check_serves(world, paid, expected)


@pytest.mark.slow
async def test_a_reader_keeps_trying_to_fetch_a_base_while_the_disk_fails(world: Services) -> None:
    async with started(world) as gateway:
        paid = await fill(world, gateway)
        lose_backup(world)
        await new_base(world)
        expected = await balances(gateway)
    folder = history_folder(world.settings.data_dir, 0, "reader")
    shutil.rmtree(folder, ignore_errors=True)
    with failing("fsync", folder, times=5) as failures:
        async with asyncio.timeout(60):
            await check_serves(world, paid, expected)
    assert failures.count == 5


@pytest.mark.slow
async def test_a_location_that_went_back_to_an_older_copy_gets_a_base_too(world: Services) -> None:
    older = folder_of(world).with_name("older")
    async with started(world) as gateway:
        paid = await fill(world, gateway)
        shutil.copytree(folder_of(world), older)
        for name in "def":
            paid += await trade(gateway, name)
        await back_up_and_truncate(world)
        shutil.rmtree(folder_of(world))
        older.rename(folder_of(world))
        assert await loss_of(world)
        await new_base(world)
        expected = await balances(gateway)
    await check_serves(await restored(world), paid, expected)


@dataclass(frozen=True)
class FailingFolder(Folder):
    """A disk that is gone after some writes."""

    writes_left: list[int]

    def write(self, journal: str, first: Any, content: Sequence[bytes], *, replace: bool) -> None:
        self._count()
        super().write(journal, first, content, replace=replace)

    def upload(self, name: str, source: BinaryIO) -> None:
        self._count()
        super().upload(name, source)

    def _count(self) -> None:
        if not self.writes_left[0]:
            raise OSError(errno.EIO, "the disk is gone")
        self.writes_left[0] -= 1


@pytest.mark.slow
async def test_a_base_that_ends_before_any_of_its_writes_can_be_taken_again(
    world: Services,
) -> None:
    scratch = folder_of(world).with_name("scratch")
    async with started(world) as gateway:
        paid = await fill(world, gateway)
        lose_backup(world)
        for write_count in count():
            shutil.rmtree(scratch, ignore_errors=True)
            scratch.mkdir()
            disk = FailingFolder(folder_of(world), [write_count])
            failing = structs.replace(archive_of(world), location=disk)
            with suppress(OSError):
                await take_base(world.connect(), failing, SECRET, world.slots, scratch)
                break
            has_record = any(folder_of(world).glob("recent/1/bases/*"))
            assert bool(await loss_of(world)) != has_record, "no half of a base counts"
            paid.append(Transfer(IDS[0], IDS[1], 1, "USD", f"meanwhile-{write_count}"))
            await submit(gateway, paid[-1])
        assert write_count > 3
        assert not await loss_of(world)
        expected = await balances(gateway)
    await check_serves(await restored(world), paid, expected)


@pytest.mark.slow
async def test_a_base_whose_own_file_is_lost_is_replaced(world: Services) -> None:
    async with started(world) as gateway:
        paid = await fill(world, gateway)
        lose_backup(world)
        manifest = (await new_base(world)).snapshots[0]
        name = manifest.name_of(manifest.files[0])
        (folder_of(world) / name).unlink()
        assert [each.name for each in await holes_of(world)] == [name]
        await new_base(world)
        expected = await balances(gateway)
    await check_serves(await restored(world), paid, expected)


@pytest.mark.slow
async def test_a_group_whose_journal_is_whole_in_nats_reports_its_lost_file_of_the_base(
    world: Services,
) -> None:
    async with started(world) as gateway:
        await fill(world, gateway)
        lose_backup(world)
        (manifest,) = (await new_base(world)).journals[COORDINATOR].snapshots
    broker = world.connect()
    assert (await broker.extent(journal_stream(COORDINATOR))).first == 1
    name = manifest.name_of(manifest.files[0])
    (folder_of(world) / name).unlink()
    assert name in await backup_fault(broker, archive_of(world), SECRET, 1)
    assert name in await backup_fault(broker, archive_of(world), SECRET, 1, only=[COORDINATOR])
    assert not await backup_fault(broker, archive_of(world), SECRET, 1, only=[])


@pytest.mark.slow
@pytest.mark.parametrize("forged", ["balance", "decimals"])
async def test_a_base_rejects_a_reader_whose_balances_are_not_the_writers(
    world: Services, forged: str
) -> None:
    """Proxies parse and show amounts with the decimals that a reader gives them."""
    data_dir = world.settings.data_dir
    impostors = data_dir.with_name("impostor")
    async with world.gateway() as gateway, world.writer():
        async with world.reader():
            await submit(gateway, DefineAsset("POINTS", 2))
            paid = await fill(world, gateway)
            expected = await balances(gateway)
        shutil.copytree(data_dir, impostors)
        folder = history_folder(impostors, 0, "reader")
        if forged == "balance":
            move_money(folder, "reader", {IDS[0]: 1_000_000})
        else:
            redefine_asset(folder, "POINTS", 8)
        lose_backup(world)
        async with world.reader(impostors):
            with pytest.raises(FatalError, match="has other accounts than the writer's"):
                await new_base(world)
        assert not (folder_of(world) / "bases").exists()
        async with world.reader():
            await new_base(world)
    await check_serves(await restored(world), paid, expected)


@pytest.mark.slow
async def test_a_base_whose_reader_contradicts_its_writer_is_replaced(world: Services) -> None:
    async with started(world) as gateway:
        paid = await fill(world, gateway)
        lose_backup(world)
        await forge_base(world, await new_base(world), ["reader"])
        assert "the reader and the writer of partition 0 disagree" in await loss_of(world)
        await new_base(world)
        assert not await loss_of(world)
        expected = await balances(gateway)
    await check_serves(await restored(world), paid, expected)


@pytest.mark.slow
async def test_a_base_that_does_not_fit_on_the_disk_writes_nothing(world: Services) -> None:
    async with started(world) as gateway:
        await fill(world, gateway)
        lose_backup(world)
        folder = history_folder(world.settings.data_dir, 0, "reader")
        segment = snapshot_files(folder)[-2]
        os.truncate(segment, shutil.disk_usage(folder).free * 3 // 4)  # sparse: it takes no space
        with full_disk(1_000_000), pytest.raises(FatalError, match=r"MB is free.* --data-dir"):
            await new_base(world)
        segment.unlink()
    assert files_in(folder_of(world).with_name("scratch")) == files_in(folder_of(world)) == {}


@pytest.mark.slow
async def test_a_new_secret_seals_the_base_that_nats_knows_and_no_other(world: Services) -> None:
    location = archive_of(world).location
    async with started(world) as gateway:
        await fill(world, gateway)
        lose_backup(world)
        base = await new_base(world)
    record = record_as_in_2_1(world)
    genuine = record.read_bytes()
    forged = genuine[64:].replace(b'"first_part":', b'"first_part":1', 1)
    record.write_bytes(seal_of(record, forged))
    assert await holes_of(world, "new")
    assert read_base(location, "1", "new") is None
    assert await backup_fault(world.connect(), archive_of(world), "new", 1)
    record.write_bytes(genuine)
    assert not await backup_fault(world.connect(), archive_of(world), "new", 1)
    assert await holes_of(world, "new") == []
    assert read_base(location, "1", "new") == base


def record_as_in_2_1(world: Services) -> Path:
    """Delete the copy of the base's record that release 2.1 did not store, and return the other."""
    shutil.rmtree(folder_of(world) / "bases/timelines")
    (record,) = folder_of(world).glob("recent/1/bases/*")
    return record


@pytest.mark.slow
@pytest.mark.parametrize("made_by", ["this release", "2.1"])
async def test_a_base_outlives_the_loss_of_all_recent_files(world: Services, made_by: str) -> None:
    async with started(world) as gateway:
        paid = await fill(world, gateway)
        lose_backup(world)
        base = await new_base(world)
        if made_by == "2.1":
            record_as_in_2_1(world)
            assert await holes_of(world) == []
        shutil.rmtree(folder_of(world) / "recent")
        assert not await loss_of(world)
        assert await holes_of(world) == []
        assert any(folder_of(world).glob("recent/1/bases/*")), "2.1 finds it after a rollback"
        expected = await balances(gateway)
    assert (await stored_history(world)).base == base
    await check_serves(await restored(world), paid, expected)


def seal_of(record: Path, content: bytes) -> bytes:
    return seal("guessed", f"recent/1/bases/{record.name}", content)


@pytest.mark.slow
async def test_a_second_copy_gets_the_base(world: Services) -> None:
    second = archive_in(folder_of(world).with_name("second"))
    async with started(world) as gateway:
        paid = await fill(world, gateway)
        lose_backup(world)
        await new_base(world)
        expected = await balances(gateway)
    broker = world.connect()
    limits = CutLimits(part_bytes=second.part_bytes)
    own = archive_of(world)
    async with CutWriter(broker, second.location, SECRET, archive=own, limits=limits) as cuts:
        cut = await cuts.catch_up()
    assert await refill(broker, second, cut, SECRET)
    copy_base(own, second, cut, SECRET)
    assert await refill(broker, second, cut, SECRET) == []
    await check_serves(await restored(use_backup(world, second)), paid, expected)


@pytest.mark.slow
@pytest.mark.parametrize("world", [1, 4], indirect=True)
async def test_a_restore_over_a_hole_makes_a_base_or_fails_before_it_writes(
    world: Services,
) -> None:
    location = archive_of(world).location
    store = SnapshotStore(location, SECRET)
    scratch = folder_of(world).with_name("scratch")
    async with started(world) as gateway:
        paid = await fill(world, gateway)
        cut = await back_up(world)
        builder = SnapshotBuilder(store, scratch.with_name("service"))
        publisher = SnapshotPublisher([builder], 1)
        await publisher.publish(cut)
        paid += await trade(gateway, "after")
        expected = await balances(gateway)
    parts_of(world)[1].unlink()
    holes = await holes_of(world)
    cut = await back_up(world)
    origin = await origin_at(location, cut, store)
    draft = await draft_base(cut, origin, holes, None, store, scratch)
    new = await continued(world, origin, await draft.upload(location), "new")
    await check_serves(new, paid, expected)
    assert await holes_of(new) == []

    shutil.rmtree(folder_of(world) / "recent/snapshots")
    with pytest.raises(FatalError, match="no authentic snapshot after the lost part"):
        await draft_base(cut, origin, holes, None, store, scratch.with_name("other"))


# --- truncation ---


@pytest.mark.slow
async def test_a_wallet_that_crashes_without_its_backup_serves_again(world: Services) -> None:
    async with started(world) as gateway:
        paid = await fill(world, gateway)
        expected = await balances(gateway)
    lose_backup(world)
    await check_serves(world, paid, expected)


@pytest.mark.slow
@pytest.mark.parametrize("past", ["restore", "split", "absence"])
async def test_a_process_that_caught_up_from_the_backup_can_restart_without_it(
    world: Services, past: str
) -> None:
    async with started(world) as gateway:
        paid = await fill(world, gateway)
        expected = await balances(gateway)
    if past == "restore":
        world = await restored(world)
    elif past == "split":
        world = await split_with_base(world, 2, None)
    else:
        shutil.rmtree(world.settings.data_dir / "history")
    async with started(world):
        await asyncio.sleep(TRUNCATION_S)
    lose_backup(world)
    async with asyncio.timeout(TRUNCATION_S):  # virtual time; a doomed wallet never gets ready
        await check_serves(world, paid, expected)


@pytest.mark.slow
async def test_every_running_process_can_restart_from_its_own_disk(world: Services) -> None:
    second = world.settings.data_dir.with_name("second")
    async with started(world) as gateway:
        world.settings = replace(world.settings, data_dir=second)
        async with world.reader(), world.writer(name="standby"):
            paid = await fill(world, gateway)
            expected = await balances(gateway)
    lose_backup(world)
    await check_serves(world, paid, expected)


@pytest.mark.slow
async def test_a_reader_that_cannot_write_a_snapshot_holds_truncation_back_until_it_stops(
    world: Services,
) -> None:
    stuck = world.settings.data_dir.with_name("stuck")
    async with started(world) as gateway:
        async with world.reader(stuck):
            shutil.rmtree(stuck / "history")
            (stuck / "history").touch()
            await open_accounts(gateway)
            await trade(gateway, "a")
            await back_up(world)
            await asyncio.sleep(TRUNCATION_S)
            assert (await firsts_in_nats(world))[0] == 1
        await asyncio.sleep(TRUNCATION_S)
        assert (await firsts_in_nats(world))[0] > 1


@pytest.mark.slow
async def test_a_default_backup_is_only_a_copy_and_fills_again(world: Services) -> None:
    use_backup(world, structs.replace(archive_of(world), keeps_all=True))
    async with started(world) as gateway:
        await open_accounts(gateway)
        paid = await trade(gateway, "a")
        await back_up(world)
        await asyncio.sleep(TRUNCATION_S)
        lose_backup(world)
        assert not await loss_of(world)
        assert await holes_of(world) == []
        expected = await balances(gateway)
    await check_serves(await restored(world), paid, expected)


@pytest.mark.slow
@pytest.mark.parametrize("field", ["journal", "base_id", "name"])
async def test_a_base_that_is_read_without_a_secret_names_nothing_outside_its_folder(
    world: Services, field: str
) -> None:
    async with started(world) as gateway:
        await fill(world, gateway)
        lose_backup(world)
        await new_base(world)
    record = record_as_in_2_1(world)
    key = b'"%b":"' % field.encode()
    record.write_bytes(seal_of(record, record.read_bytes()[64:].replace(key, key + b"../")))
    assert read_base(archive_of(world).location, "1", None) is None
