"""Commands read a wallet that waits for its backup exactly up to a stored cut."""

from pathlib import Path

import pytest

from backup.history.bound import StoredBound, record_stored_marks
from backup.history.running import WalletHistory
from backup.history.source import IncompleteHistoryError
from backup.history.stored_cuts import Cut
from contracts.messages.frames import decode_events
from contracts.partitions import COORDINATOR, all_partitions
from contracts.subjects import journal_stream
from infra.backup.locations import Folder
from infra.backup.succession import claim
from infra.backup.timeline import cut_name
from infra.broker.high_water_mark import HighWaterMarkFile, high_water_mark_path
from infra.broker.stored_ends import LEASE_S, StoredEnds, Wanted
from infra.runtime.process import FatalError
from tests.audit.export.exported import new_broker
from tests.backup.backup_world import PARTITIONS, by_partition, frames_of, store
from tests.backup.growing_wallet import SECRET, GrowingWallet, all_frames
from tests.backup.stored_responder import Responder

pytestmark = pytest.mark.virtual_time

STORED = 60
UNSTORED = 40


class Wallet:
    """Journals whose first STORED frames are in a cut, and whose next UNSTORED ones are not."""

    async def begin(self, folder: Path) -> Wallet:
        self.location = Folder(folder)
        self.data_dir = folder.parent
        self.broker = new_broker(0)
        self.notes: list[str] = []
        self._growing = await GrowingWallet.on(self.broker)
        await self.append(0, STORED)
        self.cut = await self.store_cut()
        self.responder = Responder(await self.ends())
        await self.append(STORED, STORED + UNSTORED)
        return self

    async def append(self, first: int, end: int) -> None:
        await store(self.broker, all_frames()[first:end])

    async def store_cut(self) -> Cut:
        async with self._growing.cut_writer(self.location) as cuts:
            return await cuts.catch_up()

    async def ends(self) -> dict[int, int]:
        partitions = all_partitions(PARTITIONS)
        return {each: await self.broker.last_sequence(journal_stream(each)) for each in partitions}

    def history(self, secret: str | None = SECRET, *, is_stopped=False, **options) -> WalletHistory:
        bound = StoredBound(
            self.broker,
            self.location,
            secret,
            stopped_in=self.data_dir if is_stopped else None,
            on_behind=lambda: self.notes.append("behind"),
        )
        return WalletHistory(self.broker, PARTITIONS, close_timeout_s=0, bound=bound, **options)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    (tmp_path / "backup").mkdir()
    return tmp_path / "backup"


async def assert_has(history: WalletHistory, count: int) -> None:
    assert by_partition(await frames_of(history)) == by_partition(all_frames()[:count])


async def test_a_reading_demands_a_cut_with_all_journals_and_ends_there(folder: Path) -> None:
    wallet = await Wallet().begin(folder)
    wanted_ends = await wallet.ends()

    async def store_one_journal(wanted: Wanted) -> StoredEnds:
        """The service may respond as soon as it has any journal. Payments go on meanwhile."""
        if len(wanted.ends) == 1:
            await wallet.append(STORED + UNSTORED, STORED + 2 * UNSTORED)
        partition = min(wanted.ends)
        ends = wallet.responder.stored.ends | {partition: wanted_ends[partition]}
        return StoredEnds(ends, 0, LEASE_S)

    wallet.responder.on_demand = store_one_journal
    await wallet.responder.serve(wallet.broker)
    await assert_has(wallet.history(), STORED + UNSTORED)
    assert await wallet.ends() != wanted_ends
    assert wallet.notes == []


async def test_a_reading_follows_a_cut_beyond_the_ends_that_it_asked_for(folder: Path) -> None:
    """Those ends alone may not be consistent."""
    wallet = await Wallet().begin(folder)

    async def store_more(_: Wanted) -> StoredEnds:
        await wallet.append(STORED + UNSTORED, STORED + 2 * UNSTORED)
        return StoredEnds(await wallet.ends(), 0, LEASE_S)

    wallet.responder.on_demand = store_more
    await wallet.responder.serve(wallet.broker)
    await assert_has(wallet.history(), STORED + 2 * UNSTORED)


@pytest.mark.parametrize("service", ["has an outage", "is silent", "is stopped"])
async def test_unstored_frames_are_left_out_and_the_history_is_complete_only_before_them(
    folder: Path, service: str
) -> None:
    wallet = await Wallet().begin(folder)
    if service == "has an outage":
        await wallet.responder.serve(wallet.broker)
    history = wallet.history(is_stopped=service == "is stopped")
    await assert_has(history, STORED)
    assert history.tips == wallet.cut.tips
    assert history.bound.is_from_service == (service == "has an outage")

    unstored = all_frames()[STORED : STORED + UNSTORED]
    first_ms = min(decode_events(data).times[-1] for n, data in unstored if n != COORDINATOR)
    assert history.complete_ms == first_ms - 1
    with pytest.raises(IncompleteHistoryError):
        await frames_of(history, until_ms=first_ms)
    await wallet.store_cut()
    await assert_has(history, STORED)  # one command sees one history
    assert wallet.notes == ["behind"]

    await assert_has(wallet.history(is_stopped=True), STORED + UNSTORED)
    assert wallet.notes == ["behind"]


async def test_a_writers_mark_beyond_the_cut_is_no_damage(folder: Path, tmp_path: Path) -> None:
    wallet = await Wallet().begin(folder)
    whole = WalletHistory(wallet.broker, PARTITIONS, close_timeout_s=None)
    await frames_of(whole)
    for partition, link in whole.last.items():
        mark = HighWaterMarkFile(high_water_mark_path(tmp_path, partition, "writer"))
        mark.record(link.tip.sequence, link.tip.hash, link.message.sequence)
        mark.close()
    await assert_has(wallet.history(is_stopped=True, data_dir=tmp_path), STORED)


async def test_a_resumed_reading_gets_the_frames_that_were_left_out(folder: Path) -> None:
    wallet = await Wallet().begin(folder)
    first = wallet.history(is_stopped=True)
    frames = await frames_of(first)
    assert await frames_of(wallet.history(is_stopped=True, after=first.last)) == []
    await wallet.store_cut()
    frames += await frames_of(wallet.history(is_stopped=True, after=first.last))
    assert by_partition(frames) == by_partition(all_frames()[: STORED + UNSTORED])


@pytest.mark.parametrize(
    ("fault", "problem"),
    [
        ("gone", "can't be read|has no cut"),
        ("emptied", "has no cut of this wallet"),
        ("another secret", "can't be read"),
        ("no secret", "EWALLET_BACKUP_SECRET_FILE is not set"),
    ],
)
async def test_without_an_authentic_cut_nothing_is_shown(
    folder: Path, fault: str, problem: str
) -> None:
    wallet = await Wallet().begin(folder)
    if fault == "gone":
        wallet.location = Folder(folder / "unmounted")
    if fault == "emptied":
        (folder / cut_name(wallet.cut.timeline, wallet.cut.number)).unlink()
    secret = {"another secret": "x" * 32, "no secret": None}.get(fault, SECRET)
    with pytest.raises(FatalError, match=f"({problem}).*--skip-backup-check"):
        await anext(wallet.history(secret).frames())


async def test_a_stopped_wallet_needs_its_location_only_if_it_has_frames_after_its_last_cut(
    folder: Path,
) -> None:
    wallet = await Wallet().begin(folder)
    last_cut = await wallet.store_cut()
    wallet.location = Folder(folder / "unmounted")
    record_stored_marks(wallet.data_dir, wallet.cut)
    with pytest.raises(FatalError, match="--skip-backup-check"):
        await anext(wallet.history(is_stopped=True).frames())
    record_stored_marks(wallet.data_dir, last_cut)
    await assert_has(wallet.history(is_stopped=True), STORED + UNSTORED)
    assert wallet.notes == []


async def test_a_restored_wallet_without_a_cut_is_read_whole_until_a_writer_has_run(
    folder: Path,
) -> None:
    wallet = await Wallet().begin(folder)
    (folder / cut_name(wallet.cut.timeline, wallet.cut.number)).unlink()
    claim(wallet.location, wallet.cut.timeline, SECRET, ["7"], {"7": 1})
    await assert_has(wallet.history(is_stopped=True), STORED + UNSTORED)
    mark = HighWaterMarkFile(high_water_mark_path(wallet.data_dir, 1, "writer"))
    mark.record(1, bytes(32), 1)
    mark.close()
    with pytest.raises(FatalError, match="has no cut of this wallet"):
        await anext(wallet.history(is_stopped=True).frames())


async def test_an_outdated_copy_of_the_journals_is_not_read_as_the_wallet(folder: Path) -> None:
    wallet = await Wallet().begin(folder)
    await wallet.store_cut()
    wallet.broker = new_broker(0)
    await GrowingWallet.on(wallet.broker)
    await wallet.append(0, STORED)
    with pytest.raises(FatalError, match="outdated copy"):
        await anext(wallet.history(is_stopped=True).frames())
