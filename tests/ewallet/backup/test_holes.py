"""A lost part is stored again while NATS has its frames, and is reported otherwise."""

import asyncio
import os
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from contracts.subjects import journal_stream
from ewallet.backup.restore import continuing, hand_over_holes
from ewallet.backup.restore_point import hand_over_snapshots, origin_at
from ewallet.backup.service.cut_writer import CutWriter
from ewallet.backup.service.refill import refill
from ewallet.backup.stored_cuts import Cut
from ewallet.cli.main import main
from tests.ewallet.backup.archived_wallet import SECRET, ArchivedWallet, files_in, new_wallet
from tests.ewallet.backup.split_world import archive_in, empty_world
from tests.proxy.world import running
from writer.service.archiver import Archiver
from writer.service.backup_watch import BackupWatch

JOURNAL = "EVT_0-1"


@pytest.fixture
async def wallet(tmp_path: Path) -> ArchivedWallet:
    wallet = await new_wallet(tmp_path)
    wallet.world.archive = wallet.archive
    for _ in range(4):
        await wallet.trade()
    return wallet


async def check(wallet: ArchivedWallet, cut: Cut) -> list[tuple[str, int]]:
    return await refill(wallet.world.connect(), wallet.archive, cut, SECRET)


async def truncate(wallet: ArchivedWallet) -> int:
    """Return the first stream sequence that is left in NATS."""
    broker = wallet.world.connect()
    while await Archiver(broker, wallet.archive, {}).truncate_if_due(0):
        pass
    return (await broker.extent(journal_stream(0))).first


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
    whole = files_in(wallet.location.path)
    part(wallet, index).unlink()
    assert await check(wallet, cut) == []
    assert files_in(wallet.location.path) == whole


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


async def lose_a_truncated_part(wallet: ArchivedWallet, index: int) -> tuple[Cut, Path]:
    cut = await wallet.back_up(with_snapshots=True)
    await check(wallet, cut)
    lost = part(wallet, index)
    assert await truncate(wallet) > int(part(wallet, index + 1).name)
    lost.unlink()
    return cut, lost


@pytest.mark.parametrize("index", [0, 1], ids=["the oldest", "in the middle"])
async def test_a_part_that_only_the_backup_had_is_named_and_a_restore_can_go_on(
    wallet: ArchivedWallet, index: int
) -> None:
    cut, lost = await lose_a_truncated_part(wallet, index)
    name = f"{JOURNAL}/{lost.name}"
    assert await check(wallet, cut) == [(JOURNAL, int(lost.name))]
    status = await command(wallet, "backup", "status")
    assert (status.exit_code, f"holes       {name}\n" in status.stdout) == (1, True), status.output
    rejected = await command(wallet, "restore", "--data-dir", str(wallet.root / "never"))
    assert (rejected.exit_code, f"lacks {name}." in rejected.stderr) == (os.EX_CONFIG, True)

    origin = await origin_at(wallet.location, cut, wallet.snapshots)
    broker = empty_world(origin, wallet.root / "new", wallet.archive).connect()
    async with continuing(broker, origin, wallet.archive, wallet.archive, has_holes=True):
        data = wallet.root / "data"
        assert await hand_over_snapshots(broker, origin, wallet.snapshots, data) == []


@pytest.mark.parametrize("target", ["backup", "elsewhere"])
async def test_a_restored_wallet_reports_an_inherited_hole_until_it_is_filled(
    wallet: ArchivedWallet, target: str
) -> None:
    await wallet.back_up()
    content = part(wallet, 1).read_bytes()
    cut, lost = await lose_a_truncated_part(wallet, 1)
    holes = await check(wallet, cut)
    origin = await origin_at(wallet.location, cut, wallet.snapshots)
    archive = archive_in(wallet.root / target)
    broker = empty_world(origin, wallet.root / "new", archive).connect()
    async with continuing(broker, origin, wallet.archive, archive, has_holes=True):
        await hand_over_holes(broker, origin, holes, archive, SECRET)
    async with CutWriter(broker, archive.location, SECRET) as service:
        await service.advance()
    assert service.cut
    journal = service.cut.journals[0].name
    assert await refill(broker, archive, service.cut, SECRET) == [(journal, int(lost.name))]
    (wallet.root / target / JOURNAL / lost.name).write_bytes(content)
    assert await refill(broker, archive, service.cut, SECRET) == []


@pytest.mark.virtual_time
async def test_writers_report_a_hole_and_a_stalled_service_until_they_are_cured(
    wallet: ArchivedWallet,
) -> None:
    await wallet.back_up()
    content = part(wallet, 1).read_bytes()
    _, lost = await lose_a_truncated_part(wallet, 1)
    faults = dict[str, str]()
    async with running(BackupWatch(wallet.world.connect(), wallet.archive, SECRET).run(1, faults)):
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
