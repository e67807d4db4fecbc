"""What the cuts of a waiting wallet promise, and when the wallet may show them."""

import asyncio
import shutil
import threading
import time
from dataclasses import dataclass, field

import msgspec
import pytest

from backup.history.fence import close, read_head, withdraw_promise
from backup.history.stored_cuts import load_cut
from backup.service.waiting.awaited_cuts import AwaitedCutWriter
from backup.service.waiting.on_demand import RateLimit
from contracts.subjects import API_KEYS_SUBJECT, SLOT_MAP_SUBJECT
from contracts.versions import OLDEST_COMPATIBLE
from infra.backup.locations import Folder, address_of
from infra.backup.succession import claim
from infra.backup.timeline import cut_name, cut_numbers, recent, unseal
from infra.broker.slot_map import encode_slot_map, read_slot_map
from infra.runtime.process import FatalError
from simulation.broker.broker import MemoryServer
from tests.backup.growing_wallet import SECRET, SMALL, GrowingWallet, backed_up, stored

ROOMY = SMALL._replace(part_bytes=10**7, increments=100)
SUCCESSOR = "9" * 19
HANG_S = 60


@dataclass(frozen=True)
class FaultyFolder(Folder):
    """Runs the next of `faults` in place of a cut's upload, with that upload as its argument."""

    faults: list = field(default_factory=list, compare=False)
    requests: list = field(default_factory=list, compare=False)
    parts_pass: threading.Event = field(default_factory=threading.Event, compare=False)

    def create(self, name, data):
        self.requests.append("create")
        fault = self.faults.pop(0) if self.faults and "/cuts/" in name else lambda upload: upload()
        fault(lambda: Folder.create(self, name, data))

    def names(self, prefix, after=""):
        self.requests.append("list")
        return super().names(prefix, after)

    def get(self, name):
        self.requests.append("get")
        return super().get(name)

    def write(self, journal, first, content, *, replace):
        assert self.parts_pass.wait(HANG_S)
        super().write(journal, first, content, replace=replace)


class Pause:
    """A fault that holds an upload back until `resume`."""

    def __init__(self):
        self._has_begun = threading.Event()
        self.resume = threading.Event()

    def __call__(self, upload):
        self._has_begun.set()
        assert self.resume.wait(HANG_S)
        upload()

    async def begun(self):
        assert await asyncio.to_thread(self._has_begun.wait, HANG_S)


@pytest.fixture
async def wallet():
    server = MemoryServer(time.time_ns)
    server.generation = 1
    wallet = await GrowingWallet.on(server.connect())
    await wallet.grow()
    return wallet


@pytest.fixture
def folder(tmp_path):
    folder = FaultyFolder(tmp_path / "backup")
    folder.path.mkdir()
    folder.parts_pass.set()
    return folder


def service(wallet, folder, limits=SMALL):
    limits = limits._replace(listing_ms=10**9, idle_listing_ms=10**9)
    return AwaitedCutWriter(wallet.broker, folder, SECRET, limits=limits)


def take_over(folder, secret=SECRET):
    timeline = stored(folder).cut.timeline
    claim(folder, SUCCESSOR, secret, [timeline], {})
    close(folder, read_head(folder, timeline, secret), SUCCESSOR)


async def test_a_cut_names_its_location_and_has_the_latest_keys(wallet, folder):
    async with service(wallet, folder, ROOMY) as cuts:
        for keys in ("[1]", "[1, 2]", "[]"):
            revision = await wallet.broker.put(API_KEYS_SUBJECT, keys.encode())
            cuts.wanted_revision = revision
            await cuts.advance()  # although no journal has grown
            assert cuts.durable.revision == revision
            await wallet.grow(2)
            await cuts.advance()
            assert cuts.cut.api_keys is None
            cut = stored(folder).cut
            assert (cut.complete_in, cut.api_keys) == (address_of(folder), keys)


async def test_an_ordinary_cut_takes_one_request(wallet, folder):
    async with service(wallet, folder, ROOMY) as cuts:
        await cuts.advance()
        folder.requests.clear()
        await wallet.grow()
        await cuts.advance()
    assert folder.requests == ["create"]


async def test_other_services_store_nothing_new(wallet, folder):
    async with wallet.cut_writer(folder) as cuts:
        cut = await cuts.catch_up()
    name = cut_name(cut.timeline, cut.number)
    fields = msgspec.msgpack.decode(unseal(SECRET, name, folder.get(name)))
    assert not fields.keys() & {"complete_in", "api_keys", "fences", "closure"}


async def test_nothing_is_promised_before_the_upgrade_is_finalized(wallet, folder):
    slots = await read_slot_map(wallet.broker)
    await wallet.broker.put(SLOT_MAP_SUBJECT, encode_slot_map(slots, OLDEST_COMPATIBLE))
    async with service(wallet, folder) as cuts:
        with pytest.raises(FatalError, match="not finalized"):
            await cuts.advance()
    assert not folder.names("recent")


async def test_a_part_that_hangs_delays_no_cut(wallet, folder):
    folder.parts_pass.clear()
    async with service(wallet, folder, SMALL._replace(part_bytes=2_000, increments=100)) as cuts:
        await cuts.advance()
        sizes = [0]
        while max(sizes) < 3_000:
            await wallet.grow(1)
            await cuts.advance()
            journals = cuts.durable.cut.journals.values()
            sizes = [sum(len(each.data) for each in journal.messages) for journal in journals]
        assert not any(journal.archived for journal in journals)
        assert await backed_up(folder) == wallet.count

        folder.parts_pass.set()
        await wallet.grow(60)
        await cuts.advance()
        assert any(journal.archived for journal in cuts.cut.journals.values())
        assert await backed_up(folder) == wallet.count


async def test_full_cuts_are_made_in_the_background_and_let_older_ones_go(wallet, folder):
    async with service(wallet, folder, SMALL._replace(increments=6)) as cuts:
        await cuts.advance()
        for _ in range(20):
            await wallet.grow(3)
            await cuts.advance()
            assert cuts.cut.full_number < cuts.cut.number
            await cuts.compact()
            await cuts.prune()
            assert await backed_up(folder) == wallet.count
            assert not await cuts.has_losses()
        assert len(cut_numbers(folder, cuts.cut.timeline, after=0)) <= 8


async def test_a_copy_that_has_missed_a_compaction_can_be_restored(wallet, folder, tmp_path):
    async with service(wallet, folder, ROOMY._replace(increments=4)) as cuts:
        for _ in range(3):
            await wallet.grow()
            await cuts.advance()
        copy = Folder(shutil.copytree(folder.path, tmp_path / "copy"))
        await cuts.compact()
        await wallet.grow()
        await cuts.advance()
    assert cuts.cut.full_number == 3
    name = cut_name(cuts.cut.timeline, 4)
    copy.create(name, folder.get(name))
    assert await backed_up(copy) == wallet.count


async def test_a_vanished_cut_is_noticed_and_superseded(wallet, folder):
    async with service(wallet, folder, ROOMY) as cuts:
        for _ in range(3):
            await wallet.grow()
            await cuts.advance()
        folder.delete(cut_name(cuts.cut.timeline, 2))
        assert await cuts.has_losses()
        await cuts.advance(must_list=True)
    assert await backed_up(folder) == wallet.count


async def test_an_upload_that_hangs_is_sent_again(wallet, folder):
    async with service(wallet, folder, ROOMY._replace(resend_s=0.01)) as cuts:
        await cuts.advance()
        await wallet.grow()
        pause = Pause()
        folder.faults.append(pause)
        assert await cuts.advance()
        assert await backed_up(folder) == wallet.count
        pause.resume.set()
        assert (cuts.durable.cut.number, cuts.cut.fences) == (2, ())


async def test_an_upload_whose_response_hangs_is_recognised(wallet, folder):
    is_over = threading.Event()
    async with service(wallet, folder, ROOMY._replace(resend_s=0.01)) as cuts:
        await cuts.advance()
        await wallet.grow()
        folder.faults.append(lambda upload: (upload(), is_over.wait(HANG_S)))
        assert await cuts.advance()
        is_over.set()
        assert cuts.durable.cut.number == 2


async def test_an_ambiguous_upload_confirms_nothing_until_the_next_cut(wallet, folder):
    def store_and_fail(upload):
        upload()
        raise OSError

    async with service(wallet, folder, ROOMY) as cuts:
        await cuts.advance()
        await wallet.grow()
        folder.faults.append(store_and_fail)
        with pytest.raises(OSError):  # noqa: PT011
            await cuts.advance()
        assert cuts.durable.cut.number == 1
        await cuts.advance()
        assert cuts.durable.cut.number == 3
    assert await backed_up(folder) == wallet.count


@pytest.mark.parametrize("secret", [SECRET, "another" * 5])
async def test_a_closed_timeline_confirms_nothing_more(wallet, folder, secret):
    async with service(wallet, folder) as cuts:
        confirmed = await cuts.catch_up()
        take_over(folder, secret)
        await wallet.grow()
        for _ in range(2):
            with pytest.raises(FatalError, match=f"replaced .* timeline {SUCCESSOR}"):
                await cuts.catch_up()
        assert cuts.durable.cut.number == confirmed.number
    async with service(wallet, folder) as restarted:
        with pytest.raises(FatalError, match="replaced"):
            await restarted.catch_up()
    assert await backed_up(folder, None) == wallet.count - 10
    if secret != SECRET:
        with pytest.raises(FatalError, match="That cut has no transfers"):
            stored(folder)


async def test_moving_the_successor_away_reopens_a_timeline(wallet, folder):
    async with service(wallet, folder) as cuts:
        await cuts.catch_up()
        take_over(folder)
        shutil.rmtree(folder.path / recent(SUCCESSOR))
        await wallet.grow()
        await cuts.catch_up()
    assert await backed_up(folder) == wallet.count


@pytest.mark.parametrize("has_stored_before", [True, False])
async def test_a_paused_service_cannot_pass_the_fence_through_a_pruned_name(
    wallet, folder, has_stored_before
):
    async with service(wallet, folder) as paused, service(wallet, Folder(folder.path)) as other:
        await (paused if has_stored_before else other).catch_up()
        before = paused.durable
        await wallet.grow(2)
        pause = Pause()
        folder.faults.append(pause)
        advancing = asyncio.create_task(paused.advance())
        await pause.begun()
        for _ in range(10):
            await wallet.grow(2)
            await other.catch_up()
            await other.prune()
        assert 3 not in cut_numbers(folder, other.cut.timeline, after=0)
        take_over(folder)
        pause.resume.set()
        assert not await advancing
        assert paused.durable is before


async def test_a_superseded_fence_keeps_its_name_but_not_its_messages(wallet, folder):
    for _ in range(2):
        async with service(wallet, folder, ROOMY._replace(increments=2)) as cuts:
            for _ in range(8):
                await wallet.grow(2)
                await cuts.advance()
                await cuts.prune()
    assert cuts.cut.fences == (9,)
    assert b"don't delete" in folder.get(cut_name(cuts.cut.timeline, 9))
    assert await backed_up(folder) == wallet.count


async def test_a_withdrawn_promise_leaves_the_backup_whole(wallet, folder):
    async with service(wallet, folder) as cuts:
        timeline = (await cuts.catch_up()).timeline
    withdraw_promise(folder, timeline, SECRET)
    assert cut_numbers(folder, timeline) == [1, 2]
    assert not load_cut(folder, timeline, 2, SECRET).complete_in
    assert await backed_up(folder) == wallet.count


async def test_a_closed_timeline_cannot_escape_by_withdrawing_its_promise(wallet, folder):
    async with service(wallet, folder) as cuts:
        timeline = (await cuts.catch_up()).timeline
    take_over(folder)
    with pytest.raises(FatalError, match="taken"):
        withdraw_promise(folder, timeline, SECRET)


@pytest.mark.parametrize(("per_s", "upload_s"), [(40, 0.001), (40, 0.02), (1, 0.025)])
def test_cuts_keep_to_their_average_rate_after_any_pause(per_s, upload_s):
    rate = RateLimit(per_s)
    now_s = 1_000.0
    count = 0
    while now_s < 1_060:
        now_s = max(now_s + upload_s, rate.spend(now_s))
        count += 1
    assert 60 * per_s <= count <= 61 * per_s + 1
