"""Copiers keep the backup's guarantees, whatever happens to them or to their service."""

import asyncio
import os
import shutil
import subprocess
import sys
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from backup.history.source import DamagedHistoryError
from backup.history.stored_cuts import read_cut
from backup.service.copier_client import CopierError, GroupCopiers
from backup.service.copier_messages import OWN_COPY
from backup.service.copier_server import CopierServer
from backup.service.cut_writer import CutWriter
from backup.service.limits import BUCKET_LIMITS, CutLimits
from backup.service.refill import Refiller, refill
from contracts.chain import tip_after
from contracts.partitions import all_partitions, with_coordinator
from contracts.slot_map import SlotMap
from contracts.subjects import BACKUP_DELAY_SUBJECT, SLOT_MAP_SUBJECT, journal_stream
from contracts.versions import OLDEST_COMPATIBLE, Version
from ewallet.cli.operator.backup_status import show_status
from infra.backup.archive import Archive
from infra.backup.cut_counter import CutCounter
from infra.backup.inventory import Inventory
from infra.backup.locations import Folder
from infra.broker.port import BrokerError, Consumer, Extent, StoredMessage
from infra.broker.slot_map import encode_slot_map, raise_cluster_version
from infra.fail_stop import EXIT
from infra.runtime.process import FatalError
from infra.runtime.wall_clock import unix_ms
from rig.in_memory import Services, running
from tests.backup.backup_world import (
    PARTITIONS,
    by_partition,
    check_recovers,
    frames_of,
    history,
    restored,
)
from tests.backup.growing_wallet import (
    SECRET,
    SMALL,
    GrowingWallet,
    all_frames,
    backed_up,
    stored,
)
from tests.support.previous_release import extract_previous_release
from tests.system.commands import COMMAND_S_MAX, environment
from writer.service.backup_watch import BackupWatch

pytestmark = [pytest.mark.slow, pytest.mark.virtual_time]


@dataclass
class Site:
    """A wallet of three partitions, whose services and copiers end with the test."""

    wallet: GrowingWallet
    folder: Folder
    stack: AsyncExitStack
    copy_id: str = OWN_COPY
    client: GroupCopiers | None = None
    """That of the latest service."""

    async def copier(
        self, number: int, folder: Folder | None = None, secret: str = SECRET
    ) -> AsyncExitStack:
        """Start a copier. Closing the result ends it."""
        server = CopierServer(self.wallet.broker, folder or self.folder, secret, limits=SMALL)
        process = await self.stack.enter_async_context(AsyncExitStack())
        await process.enter_async_context(running(server.run(number, self.copy_id)))
        await asyncio.sleep(1)
        return process

    async def copiers(self, count: int = 2) -> list[AsyncExitStack]:
        return [await self.copier(number) for number in range(count)]

    async def service(self, count: int = 2, limits: CutLimits = SMALL, **options: Any) -> CutWriter:
        place = self.wallet.broker, self.folder, SECRET
        self.client = GroupCopiers(*place, count, self.copy_id) if count else None
        service = CutWriter(*place, limits=limits, copiers=self.client, **options)
        return await self.stack.enter_async_context(service)

    async def check_follows(self, service: CutWriter, frames: int = 10) -> None:
        await self.wallet.grow(frames)
        await service.catch_up()
        assert await backed_up(self.folder) == self.wallet.count

    async def set_version(self, version: Version) -> None:
        slots = encode_slot_map(SlotMap(PARTITIONS), version)
        await self.wallet.broker.put(SLOT_MAP_SUBJECT, slots)

    def files(self, kind: str) -> list[Path]:
        return sorted(self.folder.path.glob(f"recent/*/{kind}/*"))


@pytest.fixture
async def world(tmp_path: Path) -> Services:
    return Services(tmp_path / "services")


@pytest.fixture
async def site(world: Services, tmp_path: Path) -> AsyncIterator[Site]:
    world.server.generation = 1  # the timeline
    wallet = await GrowingWallet.on(world.connect())
    async with AsyncExitStack() as stack:
        yield Site(wallet, new_folder(tmp_path / "backup"), stack)


def new_folder(path: Path) -> Folder:
    path.mkdir()
    return Folder(path)


@pytest.mark.parametrize("limits", [SMALL, SMALL._replace(increments=300, tails=6)])
async def test_each_cut_is_complete_and_tails_are_deleted_with_their_cuts(
    site: Site, limits: CutLimits
) -> None:
    await site.copiers()
    service = await site.service(limits=limits)
    for _ in range(11):
        await site.check_follows(service)
        await service.prune()
    assert [int(each.name) for each in site.files("cuts")] == [7, 8, 9, 10, 11]
    assert [int(each.name[:12]) for each in site.files("tails")] == sorted([7, 8, 9, 10, 11] * 2)
    whole = stored(site.folder).cut
    assert whole.complete_ms == whole.taken_ms - 2_500, "idle partitions don't hold it back"
    assert read_cut(site.folder, whole.timeline, SECRET, [2]) == whole.of([2])


async def test_an_unexpected_error_aborts_the_service_before_it_waits_for_any_copier(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    await site.copiers(1)
    service = await site.service(1)
    broker = site.wallet.broker
    happened: list[str] = []
    request = broker.request

    async def note_request(subject: str, data: bytes, *, timeout_s: float) -> bytes:
        happened.append("request")
        return await request(subject, data, timeout_s=timeout_s)

    def run_out_of_memory(_folder: Folder, _name: str) -> None:
        happened.clear()
        raise MemoryError

    monkeypatch.setattr(broker, "request", note_request)
    monkeypatch.setattr(Folder, "delete", run_out_of_memory)  # once the session is open
    EXIT.set(lambda _error: happened.append("abort"))
    with pytest.raises(MemoryError):
        await service.advance()
    assert happened[0] == "abort"


async def test_a_restore_has_two_minutes_to_read_a_cut_however_soon_it_is_superseded(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    await site.copiers()
    service = await site.service(limits=CutLimits(increments=0))
    began_ns = time.time_ns()
    for elapsed_s, oldest in ((0, 1), (5, 1), (10, 1), (124, 1), (125, 2), (500, 5)):
        monkeypatch.setattr(time, "time_ns", partial(int, began_ns + elapsed_s * 10**9))
        await site.check_follows(service)
        await service.prune()
        for kind in ("cuts", "tails"):
            assert int(site.files(kind)[0].name[:12]) == oldest


@pytest.mark.parametrize("late", range(PARTITIONS))
async def test_a_cut_has_the_causes_of_frames_that_only_the_last_copier_saw_at_first(
    site: Site, monkeypatch: pytest.MonkeyPatch, late: int
) -> None:
    wallet = site.wallet
    await site.copiers(3)
    service = await site.service(3)
    await site.check_follows(service)
    extent = wallet.broker.extent

    async def late_extent(stream: str) -> Extent:
        if stream == journal_stream(late):
            monkeypatch.setattr(wallet.broker, "extent", extent)
            await asyncio.sleep(5)  # the other copiers have found nothing new by then
            await wallet.grow(60)
        return await extent(stream)

    monkeypatch.setattr(wallet.broker, "extent", late_extent)
    assert await service.advance()
    found = stored(site.folder)
    cut_ms = found.cut.tips[late].at_ms
    due = [(n, data) for n, data in all_frames()[:70] if tip_after(data).at_ms <= cut_ms]
    assert len(due) > 10
    journals = by_partition(await frames_of(found))
    assert journals == by_partition(due)
    check_recovers(restored(journals), history(1, transfers=80).transfers)


async def test_every_journal_has_one_copier_however_their_number_changes(site: Site) -> None:
    await site.copiers(5)
    for count in (2, 0, 5, 1):
        service = await site.service(count)
        await site.check_follows(service)
        assert service.cut
        copied = sorted(partition for tail in service.cut.tails for partition in tail.partitions)
        assert copied == (all_partitions(PARTITIONS) if count else [])


async def test_two_services_share_doubled_copiers_and_a_standby_takes_over(site: Site) -> None:
    first_copiers = await site.copiers()
    one = await site.service()
    await site.check_follows(one)
    await site.copiers()
    other = await site.service()
    for _ in range(4):
        await site.wallet.grow()
        assert any(await asyncio.gather(one.advance(), other.advance()))
        assert await backed_up(site.folder) == site.wallet.count
        for service in (one, other):
            await site.check_follows(service, 5)
            await service.prune()
    await first_copiers[1].aclose()
    with pytest.raises(CopierError):
        await one.advance()
    await site.check_follows(one)


async def test_a_dead_copier_is_named_in_the_status_while_the_others_store_their_parts(
    site: Site, tmp_path: Path
) -> None:
    await site.copier(0)
    service = await site.service()
    await site.wallet.grow(60)
    named = "Copier 1 (partitions 1-2) doesn't respond"
    with pytest.raises(CopierError, match=r"^Copier 1"):
        await service.advance()
    assert not site.files("cuts")
    assert [*site.folder.path.glob("EVT_0-*/*")]

    assert site.client
    await site.wallet.broker.serve(BACKUP_DELAY_SUBJECT, site.client.describe_delay)
    faults = dict[str, str]()
    watch = BackupWatch(site.wallet.broker, Archive(site.folder), SECRET, tmp_path)
    async with running(watch.run(PARTITIONS, faults)):
        await asyncio.sleep(120)
        (fault,) = faults.values()
        assert named in fault
        await site.copier(1)
        await site.check_follows(service)
        await asyncio.sleep(30)
        assert not faults
    assert await site.client.describe_delay(b"") is None


def slow_down_journal_2(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    consume = site.wallet.broker.consume

    @dataclass
    class SlowConsumer:
        reads_archive = False

        consumer: Consumer

        async def __aiter__(self) -> AsyncIterator[list[StoredMessage]]:
            async for messages in self.consumer:
                for message in messages:
                    await asyncio.sleep(50)
                    yield [message]

        async def close(self) -> None:
            await self.consumer.close()

    async def slow_consume(stream: str, **options: Any) -> Consumer | SlowConsumer:
        consumer = await consume(stream, **options)
        return SlowConsumer(consumer) if stream == "EVT_2" else consumer

    monkeypatch.setattr(site.wallet.broker, "consume", slow_consume)


async def test_a_service_without_copiers_keeps_copying_as_long_as_it_makes_progress(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    service = await site.service(count=0)
    slow_down_journal_2(site, monkeypatch)
    await site.check_follows(service, frames=60)


async def test_a_slow_copier_is_named_and_awaited_as_long_as_it_makes_progress(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    await site.copiers()
    service = await site.service()
    await site.wallet.grow(60)
    slow_down_journal_2(site, monkeypatch)
    advancing = asyncio.create_task(service.advance())
    await asyncio.sleep(600)
    assert site.client
    delay = await site.client.describe_delay(b"")
    assert delay
    assert delay.startswith(b"Copier 1 (partitions 1-2) is slow")
    assert await advancing
    assert await backed_up(site.folder) == site.wallet.count


async def test_a_copier_that_hangs_lets_the_others_store_parts_and_a_standby_take_over(
    site: Site, world: Services, monkeypatch: pytest.MonkeyPatch
) -> None:
    broker = world.connect()
    hanging = CopierServer(broker, site.folder, SECRET, limits=SMALL)
    await site.stack.enter_async_context(running(hanging.run(1)))
    await site.copier(0)
    service = await site.service()
    await site.check_follows(service)
    monkeypatch.setattr(broker, "extent", lambda _stream: asyncio.Event().wait())
    for _ in range(2):  # it hangs while reading, and then while opening the next session
        before = {*site.folder.path.glob("EVT_0-*/*")}
        await site.wallet.grow(50)
        with pytest.raises(CopierError, match=r"^Copier 1 .* has copied nothing for 120 s"):
            await asyncio.wait_for(service.advance(), 600)
        assert {*site.folder.path.glob("EVT_0-*/*")} > before
    await site.copier(1)
    for _ in range(3):  # NATS gives each new session to either process
        with suppress(CopierError):
            await service.advance()
            break
    await site.check_follows(service)


@pytest.mark.parametrize("wrong", ["location", "secret"])
async def test_a_copier_with_another_location_or_secret_stores_nothing(
    site: Site, tmp_path: Path, wrong: str
) -> None:
    _, right = await site.copiers()
    await site.check_follows(await site.service())
    await right.aclose()
    folder = site.folder
    if wrong == "location":
        folder = Folder(shutil.copytree(folder.path, tmp_path / "exact-copy"))
    await site.copier(1, folder, "another" if wrong == "secret" else SECRET)
    before = {*folder.path.glob("EVT_[12]*/*")}
    await site.wallet.grow(80)
    with pytest.raises(CopierError, match=f"Copier 1 .* its {wrong}"):
        await (await site.service()).advance()
    assert {*folder.path.glob("EVT_[12]*/*")} == before
    assert await backed_up(site.folder) == 10


async def test_no_cut_is_stored_after_a_copiers_disk_was_swapped(
    site: Site, tmp_path: Path
) -> None:
    mount = tmp_path / "mount"
    mount.symlink_to(site.folder.path)
    await site.copier(0)
    await site.copier(1, Folder(mount))
    service = await site.service()
    await site.check_follows(service)
    mount.unlink()
    shutil.copytree(site.folder.path, mount)
    await site.wallet.grow()
    with pytest.raises(CopierError, match=r"Copier 1 .* stores files that are not in"):
        await service.advance()
    assert await backed_up(site.folder) == 10


async def test_tails_do_not_pile_up_while_one_copier_may_only_read(site: Site) -> None:
    class ReadOnlyFolder(Folder):
        def create(self, name: str, data: bytes) -> None:  # noqa: ARG002
            raise PermissionError(f"{name} is read-only")

    await site.copier(0)
    await site.copier(1, ReadOnlyFolder(site.folder.path))
    service = await site.service()
    await site.wallet.grow()
    for _ in range(3):
        with pytest.raises(CopierError, match=r"^Copier 1 .* is read-only"):
            await service.advance()
    assert not site.files("tails")


async def test_a_swapped_or_missing_tail_is_detected_and_a_full_cut_supersedes_it(
    site: Site,
) -> None:
    await site.copiers()
    service = await site.service()
    await site.check_follows(service)
    one, other = site.files("tails")
    one.write_bytes(other.read_bytes())
    with pytest.raises(DamagedHistoryError, match=f"{one.name}, which is damaged or forged"):
        stored(site.folder)
    assert not await show_status(site.folder, SECRET)
    one.unlink()
    with pytest.raises(DamagedHistoryError, match=f"{one.name}, which is missing"):
        stored(site.folder)
    await site.wallet.grow()
    with pytest.raises(FatalError, match="has vanished"):
        await service.advance()
    await site.check_follows(service)


async def test_copiers_store_nothing_for_a_data_folder_that_was_left_behind(
    site: Site, tmp_path: Path
) -> None:
    await site.copiers()
    CutCounter(tmp_path / "data", site.folder).provide()
    clone = shutil.copytree(tmp_path / "data", tmp_path / "clone")
    await site.check_follows(await site.service(data_dir=tmp_path / "data"))
    before = site.folder.names(".")
    await site.wallet.grow(60)
    with pytest.raises(FatalError, match="has gone on without it"):
        await (await site.service(data_dir=clone)).advance()
    assert site.folder.names(".") == before


async def test_a_second_copy_has_copiers_of_its_own(site: Site, tmp_path: Path) -> None:
    second = Site(site.wallet, new_folder(tmp_path / "second"), site.stack, "second")
    await site.copiers(3)
    await second.copiers(3)
    for each in (site, second, site, second):
        await each.check_follows(await each.service(3))


async def test_each_copier_checks_its_own_parts_and_together_they_leave_none_unread(
    site: Site,
) -> None:
    archive = Archive(site.folder, part_bytes=SMALL.part_bytes)
    await site.copiers()
    await site.check_follows(await site.service(), 120)
    cut = stored(site.folder).cut
    (lost,) = site.folder.path.glob("EVT_2-*/1")
    lost.unlink()
    refiller = Refiller(site.wallet.broker, archive, SECRET)
    await refiller.maintain_base(cut)
    for partitions, is_last in (([], False), (with_coordinator([0]), False), ([1, 2], True)):
        assert await refiller.refill_partitions(cut, partitions) == []
        assert lost.exists() == is_last
        inventory = Inventory(archive, cut.timeline, SECRET)
        inventory.holes(cut.stored_ends, None, may_read=False)
        assert inventory.has_unread != is_last


async def test_a_part_that_was_restored_with_an_earlier_time_is_read_only_once(site: Site) -> None:
    archive = Archive(site.folder, part_bytes=SMALL.part_bytes)
    await site.check_follows(await site.service(0), 120)
    cut = stored(site.folder).cut
    await refill(site.wallet.broker, archive, cut, SECRET)
    (part,) = site.folder.path.glob("EVT_2-*/1")
    os.utime(part, (1, 1))
    await Refiller(site.wallet.broker, archive, SECRET).refill_partitions(cut, [2])
    inventory = Inventory(archive, cut.timeline, SECRET)
    assert inventory.holes(cut.stored_ends, None, may_read=False) == []
    assert not inventory.has_unread


async def test_copiers_store_no_cut_that_a_release_without_them_would_misread(site: Site) -> None:
    await site.set_version(Version(2, 3))
    await site.copiers()
    service = await site.service()
    with pytest.raises(BrokerError, match="then upgrades it"):
        await service.advance()
    assert not site.files("cuts")
    await raise_cluster_version(site.wallet.broker)
    await site.check_follows(service)
    assert site.files("tails")


@pytest.mark.nightly
async def test_the_previous_release_reads_the_cuts_of_copiers_only_until_finalization(
    site: Site, tmp_path: Path
) -> None:
    previous = extract_previous_release(new_folder(tmp_path / "previous").path)

    def run_previous(*words: object) -> subprocess.CompletedProcess[str]:
        return subprocess.run(
            [sys.executable, "-m", "ewallet", *map(str, words)],
            env=environment(PYTHONPATH=f"{previous}:{previous}/clients/python/src"),
            capture_output=True,
            text=True,
            timeout=COMMAND_S_MAX,
            check=False,
        )

    await site.set_version(OLDEST_COMPATIBLE)
    await site.copiers()
    service = await site.service()
    await site.check_follows(service)
    replayed = run_previous("replay", "--backup", site.folder)
    assert replayed.returncode == 0, replayed.stderr

    await raise_cluster_version(site.wallet.broker)
    await site.check_follows(service)
    restore = "restore", "--without-secret", "--data-dir", tmp_path / "restored"
    for command in (("verify", "--backup"), ("backup", "status"), restore):
        ended = run_previous(*command, site.folder)
        assert ended.returncode
        assert f"and this program is {OLDEST_COMPATIBLE}" in ended.stderr


@pytest.mark.parametrize("kind", ["cuts", "tails"])
@pytest.mark.parametrize("payment_interval_s", [1, 3])
async def test_in_a_bucket_a_vanished_file_brings_a_full_cut_within_about_ten_seconds(
    site: Site, kind: str, payment_interval_s: int
) -> None:
    clock = asyncio.get_running_loop().time
    began_ms = unix_ms()
    await site.copiers()
    service = await site.service(
        limits=BUCKET_LIMITS, now_ms=lambda: began_ms + int(1_000 * clock())
    )
    await site.check_follows(service)
    site.files(kind)[0].unlink()
    for second in range(14):
        if second % payment_interval_s == 0:
            await site.wallet.grow(1)
        with suppress(FatalError):
            await service.advance()
        await asyncio.sleep(1)
    assert await backed_up(site.folder) == site.wallet.count


async def test_a_service_learns_of_a_loss_that_another_has_repaired_since_its_listing(
    site: Site,
) -> None:
    service = await site.service(0, BUCKET_LIMITS)
    for _ in range(2):
        await site.check_follows(service)
    site.files("cuts")[0].unlink()
    await site.check_follows(await site.service(0))
    await site.check_follows(service)
    assert service.loss_count == 1
