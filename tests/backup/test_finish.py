"""A restore stays unfinished until the operator's word, which also retires the old wallet."""

import asyncio
import shutil
from dataclasses import dataclass
from pathlib import Path

import pytest
from msgspec.structs import replace

from backup.history.stored_cuts import store_cut
from backup.restore.journals import claim_location
from backup.restore.origin import Origin
from backup.restore.point import origin_at
from backup.restore.split import Split
from backup.service.finish import finish_restore, keep_restore, predecessor_of
from contracts.slot_map import SlotMap
from infra.backup.timeline import timelines
from infra.broker.restore_record import (
    Predecessor,
    RestoreRecord,
    begin_restore,
    read_restore_record,
)
from infra.recovery.divergence import DivergenceCheck
from infra.runtime.process import FatalError
from rig.in_memory import Services
from tests.backup.archived_wallet import SECRET, ArchivedWallet, new_wallet
from tests.backup.split_world import archive_in
from writer.service.backup_watch import BackupWatch

pytestmark = pytest.mark.virtual_time


@dataclass
class Copy:
    """A wallet that was restored into a location of its own."""

    old: ArchivedWallet
    world: Services

    async def finish(self, secret: str = SECRET, *, is_forced: bool = False) -> str:
        return await finish_restore(self.world.connect(), secret, is_forced=is_forced)

    async def keep(self, *, is_forced: bool = False) -> str:
        return await keep_restore(self.world.connect(), SECRET, is_forced=is_forced)

    async def is_rehearsal(self) -> bool:
        record = await read_restore_record(self.world.connect())
        assert record is not None
        return record.is_rehearsal

    async def is_finished(self) -> bool:
        record = await read_restore_record(self.world.connect())
        assert record is not None
        return record.is_finished

    async def start_old(self) -> None:
        old = self.old
        await BackupWatch(old.world.connect(), old.archive, SECRET, old.root).check_start()


async def copy_of(wallet: ArchivedWallet, name: str = "copy", *, is_local: bool = True) -> Copy:
    cut = await wallet.back_up()
    old = predecessor_of(cut, wallet.location, is_embedded=is_local)
    record = RestoreRecord(predecessors=(old,), is_rehearsal=True)
    origin = replace(await origin_at(wallet.location, cut, None), restore=record)
    return Copy(wallet, await wallet.continued(origin, archive_in(wallet.root / name)))


@pytest.fixture
async def wallet(tmp_path: Path) -> ArchivedWallet:
    return await new_wallet(tmp_path)


async def test_finishing_a_rehearsal_retires_the_old_wallet(wallet: ArchivedWallet) -> None:
    copy = await copy_of(wallet)
    assert not await copy.is_finished()
    await copy.start_old()

    assert "is retired" in await copy.finish()
    assert await copy.is_finished()
    with pytest.raises(FatalError, match="has been replaced"):
        await copy.start_old()
    with pytest.raises(FatalError, match="has been replaced"):
        await DivergenceCheck(wallet.location, SECRET, wallet.root).attempt(wallet.world.connect())
    assert "finished already" in await copy.finish()


async def test_keeping_retires_the_old_wallet_so_that_finishing_needs_nothing_of_it(
    wallet: ArchivedWallet,
) -> None:
    copy = await copy_of(wallet, is_local=False)
    assert "is retired" in await copy.keep()
    assert not await copy.is_rehearsal()
    assert not await copy.is_finished()
    with pytest.raises(FatalError, match="has been replaced"):
        await copy.start_old()
    shutil.rmtree(wallet.location.path)
    assert await copy.finish() == "The restore is finished."


async def test_a_second_copy_of_one_wallet_is_kept_only_by_force(wallet: ArchivedWallet) -> None:
    first = await copy_of(wallet, "first")
    second = await copy_of(wallet, "second")
    await first.keep()
    with pytest.raises(FatalError, match=r"not kept.*been replaced since"):
        await second.keep()
    assert await second.is_rehearsal()
    await second.keep(is_forced=True)
    assert not await second.is_rehearsal()


@pytest.mark.parametrize("step", ["keep", "finish"])
@pytest.mark.parametrize("is_forced", [False, True])
async def test_ending_a_rehearsal_never_stops_a_running_wallet(
    wallet: ArchivedWallet, step: str, *, is_forced: bool
) -> None:
    copy = await copy_of(wallet)
    cut = await wallet.back_up()
    idle = replace(cut, number=cut.number + 1)
    asyncio.get_running_loop().call_later(10, store_cut, wallet.location, idle, SECRET)
    with pytest.raises(FatalError, match="is still running"):
        await getattr(copy, step)(is_forced=is_forced)
    assert await copy.is_rehearsal()
    await copy.start_old()


async def test_an_old_wallet_that_has_paid_since_is_retired_only_by_force(
    wallet: ArchivedWallet,
) -> None:
    copy = await copy_of(wallet)
    await wallet.trade()
    await wallet.back_up()
    with pytest.raises(FatalError, match="payments that this one lacks"):
        await copy.finish()
    await copy.start_old()
    assert "is retired" in await copy.finish(is_forced=True)


async def test_two_copies_of_one_wallet_are_not_both_finished(wallet: ArchivedWallet) -> None:
    first = await copy_of(wallet, "first")
    second = await copy_of(wallet, "second")
    await first.finish()
    with pytest.raises(FatalError, match="been replaced since"):
        await second.finish()


async def test_a_deleted_old_wallet_is_no_obstacle_on_one_machine(wallet: ArchivedWallet) -> None:
    copy = await copy_of(wallet)
    shutil.rmtree(wallet.location.path)
    assert "is gone" in await copy.finish()
    assert not wallet.location.path.exists()


async def test_a_cluster_does_not_take_an_unmounted_old_backup_for_a_deleted_one(
    wallet: ArchivedWallet,
) -> None:
    copy = await copy_of(wallet, is_local=False)
    wallet.location.path.rename(wallet.root / "unmounted")
    with pytest.raises(FatalError, match="can't be retired"):
        await copy.finish()
    assert "can't be retired" in await copy.finish(is_forced=True)
    assert await copy.is_finished()


async def test_a_claim_that_the_old_wallet_would_ignore_does_not_count(
    wallet: ArchivedWallet,
) -> None:
    copy = await copy_of(wallet)
    with pytest.raises(FatalError, match="another secret"):
        await copy.finish("replaced meanwhile")


async def test_a_split_needs_no_finishing_and_keeps_the_state_of_an_earlier_restore(
    wallet: ArchivedWallet,
) -> None:
    async def split(partition_count: int) -> RestoreRecord | None:
        wallet.cores.split(partition_count)
        wallet.stored_count += partition_count
        slots = SlotMap(partition_count, wallet.world.slots.partition_counts)
        at_ms = wallet.cores.now_ms
        step = Split(wallet.world.connect(), slots, wallet.root / "scratch", now_ms=lambda: at_ms)
        cut = await step.store(wallet.archive, SECRET)
        await replace_by(await origin_at(wallet.location, cut, None))
        return await read_restore_record(wallet.world.connect())

    async def replace_by(origin: Origin) -> None:
        wallet.world = await wallet.continued(origin)
        broker = wallet.world.connect()
        await claim_location(broker, wallet.location, SECRET, timelines(wallet.location))

    assert await split(2) is None
    await wallet.trade()
    await replace_by(await origin_at(wallet.location, await wallet.back_up(), None))
    assert await split(4) == RestoreRecord(is_finished=False)
    await finish_restore(wallet.world.connect(), SECRET)
    assert (await split(8)).is_finished


@pytest.mark.parametrize(
    ("finished_ms", "until_ms", "certain_ms", "is_inherited"),
    [
        pytest.param(0, None, 100, True, id="unfinished"),
        pytest.param(0, 50, 50, True, id="to before the first loss"),
        pytest.param(200, None, 300, False, id="finished"),
        pytest.param(200, 250, 250, False, id="to after the finish"),
        pytest.param(200, 150, 100, False, id="to before the repeats"),
    ],
)
def test_a_second_restore_owes_what_the_first_had_not_done(
    finished_ms, until_ms, certain_ms, is_inherited
):
    old = (Predecessor("/old", "timeline", 7, is_local=True),)
    first = RestoreRecord(bool(finished_ms), old, certain_ms=100, finished_ms=finished_ms)
    expected = RestoreRecord(predecessors=old if is_inherited else (), certain_ms=certain_ms)
    assert begin_restore(first, 300, until_ms) == expected


@pytest.mark.parametrize("is_replicated", [False, True])
async def test_only_the_journals_prove_how_far_a_clusters_cut_reaches(
    wallet: ArchivedWallet, *, is_replicated: bool
) -> None:
    wallet.world.server.is_replicated = is_replicated
    cut = await wallet.back_up()
    last_event_ms = cut.journals[0].tip.at_ms
    assert cut.taken_ms > last_event_ms
    assert cut.certain_ms == (last_event_ms - 1 if is_replicated else cut.taken_ms)
