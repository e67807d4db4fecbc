"""A lost part is stored again while NATS has its frames, and is reported otherwise."""

import asyncio
import errno
import os
import shutil
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from backup.history.stored_cuts import Cut, read_cut
from backup.service.cut_writer import CutWriter
from backup.service.limits import CutLimits
from backup.service.refill import Refiller, refill
from contracts.chain import tip_after
from contracts.partitions import COORDINATOR
from contracts.subjects import SLOT_MAP_SUBJECT, journal_stream
from contracts.versions import Version
from ewallet.cli.main import main
from infra.backup.archive import Archive
from infra.backup.locations import Folder
from infra.backup.timeline import CUT_NUMBER_MAX, cut_name
from infra.broker.slot_map import encode_slot_map, read_slot_map
from infra.recovery.backup_check import backup_fault, check_backup
from infra.runtime.process import FatalError
from rig.in_memory import running
from tests.backup.archived_wallet import SECRET, ArchivedWallet, files_in, new_wallet
from writer.service.backup_watch import BackupWatch

JOURNAL = "EVT_0-1"


@pytest.fixture
async def wallet(tmp_path: Path) -> ArchivedWallet:
    wallet = await new_wallet(tmp_path)
    wallet.world.archive = wallet.archive
    for _ in range(4):
        await wallet.trade()
    return wallet


async def check(wallet: ArchivedWallet, cut: Cut) -> list[str]:
    holes = await refill(wallet.world.connect(), wallet.archive, cut, SECRET)
    return [each.name for each in holes]


async def truncate(wallet: ArchivedWallet) -> int:
    """Return the first stream sequence that is left in NATS."""
    await wallet.truncate()
    return (await wallet.world.connect().extent(journal_stream(0))).first


def part(wallet: ArchivedWallet, index: int) -> Path:
    return wallet.location.path / JOURNAL / str(sorted(wallet.archive.parts(JOURNAL))[index])


async def command(wallet: ArchivedWallet, *words: str) -> Result:
    secret = wallet.root / "secret"
    secret.write_text(SECRET)
    runner = CliRunner(env={"EWALLET_BACKUP_SECRET_FILE": str(secret)})
    return await asyncio.to_thread(runner.invoke, main, [*words, str(wallet.location)])


@pytest.mark.parametrize("index", [0, 1, -1])
async def test_a_deleted_part_is_stored_again_from_nats(wallet: ArchivedWallet, index: int) -> None:
    cut = await wallet.back_up()
    assert await check(wallet, cut) == []
    whole = files_in(wallet.location.path / JOURNAL)
    part(wallet, index).unlink()
    assert await check(wallet, cut) == []
    assert files_in(wallet.location.path / JOURNAL) == whole


async def test_a_run_of_deleted_parts_is_stored_again_before_any_was_read(
    wallet: ArchivedWallet,
) -> None:
    cut = await wallet.back_up()
    whole = files_in(wallet.location.path / JOURNAL)
    for _ in range(3):
        part(wallet, 1).unlink()
    assert await check(wallet, cut) == []
    assert files_in(wallet.location.path / JOURNAL) == whole


async def test_a_damaged_part_blocks_truncation_until_it_is_stored_again(
    wallet: ArchivedWallet,
) -> None:
    cut = await wallet.back_up()
    damaged = part(wallet, 1)
    damaged.write_bytes(b"rubbish")
    assert await truncate(wallet) == int(damaged.name) - 1
    assert await check(wallet, cut) == []
    assert await truncate(wallet) > int(damaged.name)
    await wallet.check_has_history(wallet.world)


@pytest.mark.parametrize("was_checked", [False, True])
async def test_a_part_that_stays_unreadable_is_stored_again(
    wallet: ArchivedWallet, monkeypatch: pytest.MonkeyPatch, *, was_checked: bool
) -> None:
    cut = await wallet.back_up()
    if was_checked:  # the inventory then has no reason to read the part again
        assert await check(wallet, cut) == []
    with part(wallet, 0).open("rb") as damaged:  # while it is open, no file gets its inode
        pread = os.pread

        def with_bad_sectors(descriptor: int, size: int, at: int) -> bytes:
            if os.path.sameopenfile(descriptor, damaged.fileno()):
                raise OSError(errno.EIO, "bad sector")
            return pread(descriptor, size, at)

        monkeypatch.setattr(os, "pread", with_bad_sectors)
        assert await check(wallet, cut) == []
        assert await truncate(wallet) > 1


async def test_silent_damage_to_the_oldest_part_is_repaired_once_the_journal_has_a_new_part(
    wallet: ArchivedWallet,
) -> None:
    refiller = Refiller(wallet.world.connect(), wallet.archive, SECRET)

    async def check_again() -> None:
        cut = await wallet.back_up()
        await refiller.refill_all(cut)

    await check_again()
    damaged = part(wallet, 0)
    before = damaged.stat()
    damaged.write_bytes(bytes(before.st_size))
    os.utime(damaged, ns=(before.st_atime_ns, before.st_mtime_ns))
    await check_again()
    assert await truncate(wallet) == 1, "the writer reads the part, although the service hasn't"
    await wallet.trade()
    await check_again()
    assert await truncate(wallet) > 1


async def lose_a_truncated_part(wallet: ArchivedWallet, index: int) -> tuple[Cut, Path]:
    cut = await wallet.back_up(with_snapshots=True)
    await check(wallet, cut)
    lost = part(wallet, index)
    assert await truncate(wallet) > int(part(wallet, index + 1).name)
    lost.unlink()
    return cut, lost


@pytest.mark.parametrize("index", [0, 1], ids=["the oldest", "in the middle"])
async def test_a_part_that_only_the_backup_had_is_named(wallet: ArchivedWallet, index: int) -> None:
    cut, lost = await lose_a_truncated_part(wallet, index)
    name = f"{JOURNAL}/{lost.name}"
    assert await check(wallet, cut) == [name]
    status = await command(wallet, "backup", "status")
    assert (status.exit_code, f"holes       {name}\n" in status.stdout) == (1, True), status.output
    rejected = await command(wallet, "restore", "--data-dir", str(wallet.root / "never"))
    assert (rejected.exit_code, f"lacks {name}." in rejected.stderr) == (os.EX_CONFIG, True)


async def test_a_restore_that_could_never_serve_fails_before_it_writes(
    wallet: ArchivedWallet,
) -> None:
    await lose_a_truncated_part(wallet, 1)
    shutil.rmtree(wallet.location.path / "recent/snapshots")  # as in a default location
    target = wallet.root / "never"
    ended = await command(wallet, "restore", "--allow-holes", "--data-dir", str(target))
    assert (ended.exit_code, target.exists()) == (os.EX_CONFIG, False)
    assert "no authentic snapshot after the lost part" in ended.stderr


@pytest.mark.parametrize("was_read", [True, False])
@pytest.mark.parametrize("copied", ["half", "half, then zeros"])
async def test_a_part_that_was_copied_in_half_is_found_in_the_new_location(
    wallet: ArchivedWallet, copied: str, *, was_read: bool
) -> None:
    cut = await wallet.back_up()
    if was_read:
        await check(wallet, cut)
    await truncate(wallet)
    halved = part(wallet, 1)
    size_bytes = halved.stat().st_size
    os.truncate(halved, 100)
    if copied != "half":
        os.truncate(halved, size_bytes)
    os.utime(halved, (0, 0))
    name = f"{JOURNAL}/{halved.name}"
    fault = partial(backup_fault, wallet.world.connect(), wallet.archive, SECRET, 1)
    assert (name in await fault()) == (was_read and copied == "half"), "from listings alone"
    look = partial(check_backup, wallet.world.connect(), wallet.archive, SECRET, 1)
    assert not (await look(may_read=False)).is_complete
    assert name in (await look(may_read=True)).fault
    status = await command(wallet, "backup", "status")
    assert (status.exit_code, f"holes       {name}\n" in status.stdout) == (1, True)
    rejected = await command(wallet, "restore", "--data-dir", str(wallet.root / "never"))
    assert (rejected.exit_code, f"lacks {name}." in rejected.stderr) == (os.EX_CONFIG, True)
    assert await check(wallet, cut) == [name]
    assert name in await fault()
    assert (await look(may_read=False)).is_complete


@pytest.mark.parametrize("number", ["000000000900", "099999999998", "999999999999"])
async def test_after_junk_among_the_cuts_payments_are_backed_up_or_the_junk_is_named(
    wallet: ArchivedWallet, number: str
) -> None:
    await wallet.back_up()
    junk = wallet.location.path / "recent/1/cuts" / number
    junk.write_text("junk")
    for _ in range(3):
        await wallet.trade()
        try:
            cut = await wallet.back_up()
        except FatalError as error:
            assert str(junk) in str(error)  # noqa: PT017
            junk.unlink()
            cut = await wallet.back_up()
        assert cut.journals[0].tip == tip_after(wallet.cores.journals[0][-1])


async def test_a_writer_starts_a_wallet_of_1_x_only_with_the_location_of_its_archive(wallet):
    broker = wallet.world.connect()
    await wallet.back_up()
    assert await truncate(wallet) > 1
    elsewhere = wallet.root / "elsewhere"
    elsewhere.mkdir()
    misplaced = BackupWatch(broker, Archive(Folder(elsewhere)), SECRET, wallet.root)
    await misplaced.check_start()  # a wallet of 2.x keeps paying, and reports the holes

    value = encode_slot_map(await read_slot_map(broker), Version(1, 2))
    revision = (await broker.value(SLOT_MAP_SUBJECT)).sequence
    await broker.put(SLOT_MAP_SUBJECT, value, expected_revision=revision)
    with pytest.raises(FatalError, match="Set EWALLET_BACKUP to the archive's location"):
        await misplaced.check_start()
    await BackupWatch(broker, wallet.archive, SECRET, wallet.root).check_start()


@pytest.mark.virtual_time
async def test_writers_report_a_hole_and_a_stalled_service_until_they_are_cured(
    wallet: ArchivedWallet,
) -> None:
    await wallet.back_up()
    content = part(wallet, 1).read_bytes()
    _, lost = await lose_a_truncated_part(wallet, 1)
    faults = dict[str, str]()
    async with running(
        BackupWatch(wallet.world.connect(), wallet.archive, SECRET, wallet.root).run(1, faults)
    ):
        await asyncio.sleep(75)
        (fault,) = faults.values()
        assert f"lacks {JOURNAL}/{lost.name}." in fault
        lost.write_bytes(content)
        await asyncio.sleep(40)
        (fault,) = faults.values()
        assert "is not being updated" in fault
        await wallet.trade()
        await wallet.back_up()
        await asyncio.sleep(20)
        assert not faults


async def test_a_restore_says_what_it_leaves_out_beyond_the_last_cut(
    wallet: ArchivedWallet,
) -> None:
    await wallet.back_up()
    assert "left out" not in (await command(wallet, "restore", "--check")).stderr
    cuts = set(wallet.location.path.glob("recent/1/cuts/*"))
    await wallet.trade()
    await wallet.trade()
    await wallet.back_up()
    for later in set(wallet.location.path.glob("recent/1/cuts/*")) - cuts:
        later.unlink()
    assert "in parts beyond the last cut" in (await command(wallet, "restore", "--check")).stderr


@dataclass(frozen=True)
class CountingFolder(Folder):
    """Counts the listings for which a bucket would charge."""

    listings: list[str]

    def names(self, prefix: str, after: str = "") -> list[str]:
        self.listings.append(prefix)
        return Folder(self.path).names(prefix, after)

    def folders(self, prefix: str) -> list[str]:
        self.listings.append(prefix)
        return super().folders(prefix)


@pytest.mark.virtual_time
@pytest.mark.parametrize("served", [0, COORDINATOR])
async def test_a_writer_looks_for_holes_only_in_the_journals_that_it_serves(
    wallet: ArchivedWallet, served: int
) -> None:
    await lose_a_truncated_part(wallet, 1)
    location = CountingFolder(wallet.location.path, [])
    faults = dict[str, str]()
    watch = BackupWatch(wallet.world.connect(), Archive(location), SECRET, wallet.root, [served])
    async with running(watch.run(1, faults)):
        await asyncio.sleep(15)
    assert bool(faults) == (served == 0)
    assert (JOURNAL in location.listings) == (served == 0)


async def test_an_idle_service_lists_no_cuts_until_there_are_payments(
    wallet: ArchivedWallet,
) -> None:
    location = CountingFolder(wallet.location.path, [])
    limits = CutLimits(idle_ms=0, idle_listing_ms=3_600_000)
    async with CutWriter(wallet.world.connect(), location, SECRET, limits=limits) as service:
        for _ in range(2):
            await service.advance()
        location.listings.clear()
        for _ in range(10):
            await service.advance()
        assert location.listings == []
        shutil.rmtree(location.path / "recent")
        await wallet.trade()
        await service.advance()
    assert read_cut(location, "1", SECRET).tips[0] == tip_after(wallet.cores.journals[0][-1])


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_a_writer_sees_cuts_past_junk_and_a_new_numbering_with_few_listings(
    wallet: ArchivedWallet,
) -> None:
    location = CountingFolder(wallet.location.path, [])
    faults = dict[str, str]()
    location.create(cut_name("1", CUT_NUMBER_MAX), b"junk")
    watch = BackupWatch(wallet.world.connect(), Archive(location), SECRET, wallet.root)
    async with running(watch.run(1, faults)):
        for number in [*range(5_000, 5_150), *range(1, 151)]:
            if number == 1:
                shutil.rmtree(location.path / "recent")
            location.create(cut_name("1", number), b"")
            await asyncio.sleep(10)
            assert not faults
    minutes = 50
    assert len(location.listings) <= 8 * minutes
