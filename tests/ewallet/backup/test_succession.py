"""A location has one owner: the wallet that a restore or split has started there last."""

import asyncio
import os
import shutil
import tracemalloc
from pathlib import Path

import pytest
from msgspec.structs import replace

from contracts.partitions import COORDINATOR
from ewallet.backup.restore import claim_location
from ewallet.backup.restore_point import origin_at
from ewallet.backup.service.cut_writer import CutWriter
from ewallet.backup.stored_cuts import choose_timeline, store_cut
from ewallet.host.data_folder import DataFolder, open_data_folder
from infra.backup.archive import Archive
from infra.backup.locations import Folder
from infra.backup.timeline import seal
from infra.runtime.process import FatalError
from tests.ewallet.backup.archived_wallet import SECRET, ArchivedWallet, new_wallet
from tests.proxy.world import Services
from writer.service.backup_watch import BackupWatch


@pytest.fixture
async def wallet(tmp_path: Path) -> ArchivedWallet:
    return await new_wallet(tmp_path)


def watch(wallet: ArchivedWallet, world: Services) -> BackupWatch:
    return BackupWatch(world.connect(), wallet.archive, SECRET)


async def restore(wallet: ArchivedWallet, secret: str = SECRET) -> str:
    """Replace the wallet by a restore that has no cut yet, and return its timeline."""
    origin = await origin_at(wallet.location, await wallet.back_up(), None)
    wallet.world = await wallet.continued(origin)
    await claim_location(wallet.world.connect(), wallet.location, secret)
    return str(wallet.world.server.generation)


async def test_a_restore_succeeds_all_earlier_wallets_once_it_has_run(
    wallet: ArchivedWallet,
) -> None:
    earlier: list[Services] = []
    current = "1"
    for _ in range(2):
        earlier.append(wallet.world)
        timeline = await restore(wallet)
        await watch(wallet, earlier[-1]).check_start()
        assert choose_timeline(wallet.location, None, SECRET) == current
        current = (await wallet.back_up()).timeline
        assert choose_timeline(wallet.location, None, SECRET) == current == timeline
        await watch(wallet, wallet.world).check_start()
        for world in earlier:
            with pytest.raises(FatalError, match=f"replaced .* timeline {timeline} in"):
                await watch(wallet, world).check_start()
    (wallet.location.path / "recent" / current).rename(wallet.root / "abandoned")
    await watch(wallet, earlier[-1]).check_start()


@pytest.mark.virtual_time
async def test_a_running_wallet_stops_when_its_successor_has_run(wallet: ArchivedWallet) -> None:
    watching = asyncio.create_task(watch(wallet, wallet.world).run(1, {}))
    await restore(wallet)
    await asyncio.sleep(60)
    assert not watching.done()
    await wallet.back_up()
    with pytest.raises(FatalError, match="takes no more payments"):
        await asyncio.wait_for(watching, 11)


@pytest.mark.parametrize("pays", ["during the restore", "after it"])
async def test_a_stale_restore_never_replaces_a_wallet_that_went_on(
    wallet: ArchivedWallet, pays: str
) -> None:
    old = wallet.world
    cut = await wallet.back_up()
    new = await wallet.continued(await origin_at(wallet.location, cut, None))
    if pays == "after it":
        await claim_location(new.connect(), wallet.location, SECRET)
        await wallet.back_up()  # a cut without new events
        await watch(wallet, new).check_start()
    await wallet.trade()
    await wallet.back_up()
    if pays == "during the restore":
        await claim_location(new.connect(), wallet.location, SECRET, cut)
    with pytest.raises(FatalError, match=r"timeline 1 in .* has run since"):
        await watch(wallet, new).check_start()
    wallet.world = new
    with pytest.raises(FatalError, match="has run since"):
        await wallet.back_up()
    await watch(wallet, old).check_start()
    assert choose_timeline(wallet.location, None, SECRET) == "1"

    (wallet.location.path / "recent/1").rename(wallet.root / "given up")
    await watch(wallet, new).check_start()
    await wallet.back_up()
    with pytest.raises(FatalError, match="has been replaced"):
        await watch(wallet, old).check_start()


@pytest.mark.virtual_time
@pytest.mark.parametrize("has_cut", [False, True])
async def test_a_restored_wallet_gives_way_to_the_old_one_only_until_its_first_cut(
    wallet: ArchivedWallet, *, has_cut: bool
) -> None:
    old = wallet.world
    await restore(wallet)
    watching = asyncio.create_task(watch(wallet, wallet.world).run(1, {}))
    if has_cut:
        await wallet.back_up()
    wallet.world = old
    await wallet.trade()
    await wallet.back_up()
    with pytest.raises(TimeoutError if has_cut else FatalError):
        await asyncio.wait_for(watching, 60)


async def test_a_forged_cut_of_the_old_wallet_stops_no_restored_one(wallet: ArchivedWallet) -> None:
    cut = await wallet.back_up()
    await restore(wallet)
    longer = {0: replace(cut.journals[0], stream_sequence=10**6)}
    store_cut(wallet.location, replace(cut, number=99, journals=longer), "guessed")
    await watch(wallet, wallet.world).check_start()


async def test_a_huge_claim_is_not_loaded(wallet: ArchivedWallet) -> None:
    wallet.location.path.mkdir(exist_ok=True)
    wallet.location.create("recent/2/claim", b"")
    os.truncate(wallet.location.path / "recent/2/claim", 64 * 2**20)
    tracemalloc.start()
    try:
        await watch(wallet, wallet.world).check_start()
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 8 * 2**20


@pytest.mark.parametrize("forged", ["claim", "confirmation"])
async def test_nobody_without_the_secret_can_stop_a_wallet(
    wallet: ArchivedWallet, forged: str
) -> None:
    old = wallet.world
    timeline = await restore(wallet, "guessed" if forged == "claim" else SECRET)
    await wallet.back_up()
    name = f"recent/{timeline}/confirmed"
    key = "guessed" if forged == "confirmation" else SECRET
    (wallet.location.path / name).write_bytes(seal(key, name, b""))
    await watch(wallet, old).check_start()


async def test_a_replaced_wallet_stays_stopped_when_its_successor_gets_a_new_secret(
    wallet: ArchivedWallet,
) -> None:
    old = wallet.world
    await restore(wallet)
    await wallet.back_up()
    async with CutWriter(wallet.world.connect(), wallet.location, "new") as service:
        await service.advance()
    with pytest.raises(FatalError, match="has been replaced"):
        await watch(wallet, old).check_start()


@pytest.mark.parametrize("spellings", [("s3://bucket/a", "s3://bucket/a/"), ("disk", "link")])
def test_a_copy_of_a_data_folder_stays_one_however_it_spells_the_location(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, spellings: tuple[str, str]
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("link").symlink_to("disk")
    original = open_data_folder(tmp_path / "original")
    original.provide_backup({"EWALLET_BACKUP": spellings[0]})
    copy = DataFolder(shutil.copytree(original.root, tmp_path / "copy"))
    for folder in (original, copy):
        folder.provide_backup({"EWALLET_BACKUP": spellings[1]})
    assert (original.is_copy, copy.is_copy) == (False, True)
    copy.provide_backup({"EWALLET_BACKUP": "elsewhere"})
    assert not copy.is_copy


async def test_no_empty_wallet_starts_in_a_location_with_a_backup(wallet: ArchivedWallet) -> None:
    empty = Services(wallet.root / "empty")
    await watch(wallet, empty).check_start()
    await wallet.back_up()
    with pytest.raises(FatalError, match="has the backup of a wallet"):
        await watch(wallet, empty).check_start()


async def test_a_location_that_cannot_be_read_stops_no_wallet(wallet: ArchivedWallet) -> None:
    (wallet.root / "file").touch()
    broken = Archive(Folder(wallet.root / "file"))
    for world in (wallet.world, Services(wallet.root / "empty")):
        await BackupWatch(world.connect(), broken, SECRET).check_start()


async def test_no_wallet_starts_on_the_streams_of_a_restore_that_died_before_its_marker(
    wallet: ArchivedWallet,
) -> None:
    interrupted = Services(wallet.root / "new")
    await interrupted.connect().ensure_streams(1, {0: 7, COORDINATOR: 1})
    with pytest.raises(FatalError, match="interrupted restore"):
        await watch(wallet, interrupted).check_start()
