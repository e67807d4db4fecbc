"""Behind its output gate, a reader shows only the frames that the backup has."""

import asyncio
from collections import Counter
from random import Random

import msgspec
import pytest

from contracts.messages.queries import (
    AccountQuery,
    EntriesQuery,
    HoldQuery,
    Missing,
    NotFound,
    TransferQuery,
)
from contracts.subjects import STORED_SUBJECT, journal_stream
from infra.broker.high_water_mark import high_water_mark_path, read_high_water_mark
from infra.broker.stored_ends import HELD_S_MAX, LEASE_S, StoredEnds, Wanted
from infra.runtime.settings import JournalSettings
from reader.bootstrap import serve_on
from simulation.network_model import SeededNetworkModel
from tests.reader.histories import ACCOUNT_IDS, busy_writer
from tests.reader.running import Journals, Running
from tests.reader.truncated_journal import FRAME_COUNT, Wallet

pytestmark = pytest.mark.virtual_time

BALANCE = AccountQuery(ACCOUNT_IDS[0])
STALE_BALANCE = AccountQuery(ACCOUNT_IDS[0], consistency="stale")
LOOKUP = TransferQuery(ACCOUNT_IDS[0], "pending")


class Scene:
    """A journal with two more frames to come, and a backup service that stores when told to."""

    def __init__(self):
        self.journals = Journals()
        self.frames = busy_writer(150).frames
        self.stored = len(self.frames) - 2
        self.wanted = 0
        self.failed_s = None
        """Since when the service has stored no cut, if it has stopped."""

    async def respond(self, request):
        wanted = msgspec.msgpack.decode(request, type=Wanted)
        self.wanted = max([self.wanted, *wanted.ends.values()])
        if wanted.ends.get(0, 0) > self.stored:
            await asyncio.sleep(HELD_S_MAX)
        age_s = 0 if self.failed_s is None else asyncio.get_running_loop().time() - self.failed_s
        return msgspec.msgpack.encode(StoredEnds({0: self.stored}, 0, LEASE_S - age_s))


@pytest.fixture
async def scene():
    scene = Scene()
    await scene.journals.append(scene.frames[:-2])
    scene.service = await scene.journals.server.connect().serve(STORED_SUBJECT, scene.respond)
    return scene


async def is_served(reader, query):
    response = await reader.query(query)
    return not (isinstance(response, NotFound) and response.missing is Missing.JOURNAL_END)


async def applied(reader):
    await asyncio.sleep(2)
    return (await reader.status()).partitions[0].sequence


async def test_a_frame_is_applied_and_its_results_are_pushed_once_it_is_stored(scene, tmp_path):
    async with Running(scene.journals, tmp_path, is_gated=True) as reader:
        before = await applied(reader)
        await scene.journals.append(scene.frames[-2:])
        assert await applied(reader) == before
        assert not reader.pushed
        assert not reader.pushed_batches
        assert scene.wanted == scene.stored + 1

        scene.stored += 1
        first = await applied(reader)
        scene.stored += 1
        assert before < first < await applied(reader)
        assert reader.pushed or reader.pushed_batches


@pytest.mark.parametrize(
    ("query", "waits"),
    [
        (BALANCE, False),
        (EntriesQuery(ACCOUNT_IDS[0], 5), False),
        (LOOKUP, True),
        (HoldQuery(ACCOUNT_IDS[0], "pending"), True),
    ],
)
async def test_only_a_read_that_may_prove_an_id_unused_waits_for_the_store(
    scene, tmp_path, query, waits
):
    async with Running(scene.journals, tmp_path, is_gated=True) as reader:
        assert await is_served(reader, query)
        await scene.journals.append(scene.frames[-2:])
        assert await is_served(reader, query) != waits


async def test_a_fenced_frame_at_the_end_needs_no_cut(scene, tmp_path):
    async with Running(scene.journals, tmp_path, is_gated=True) as reader:
        await scene.journals.append([scene.frames[-3]])
        assert await is_served(reader, LOOKUP)
        assert await is_served(reader, BALANCE)
        assert scene.wanted <= scene.stored


@pytest.mark.parametrize("is_alone", [True, False])
async def test_linearizable_reads_end_before_a_restore_can_take_over(scene, tmp_path, is_alone):
    async with Running(scene.journals, tmp_path, is_gated=True, is_alone=is_alone) as reader:
        scene.failed_s = asyncio.get_running_loop().time()
        await asyncio.sleep(LEASE_S - 0.1)
        assert await is_served(reader, BALANCE)
        await asyncio.sleep(1.1)
        assert (await reader.status()).gate == "closed"
        assert not await is_served(reader, BALANCE)
        assert not await is_served(reader, LOOKUP)
        assert await is_served(reader, STALE_BALANCE)

        scene.failed_s = None
        assert await is_served(reader, BALANCE)
        assert (await reader.status()).gate == "open"


async def test_a_reader_that_restarts_in_an_outage_serves_what_it_had_shown(scene, tmp_path):
    async with Running(scene.journals, tmp_path, is_gated=True) as reader:
        shown = await reader.query(STALE_BALANCE)
    await scene.service.end()
    await scene.journals.append(scene.frames[-2:])

    reader = Running(scene.journals, tmp_path, is_gated=True)
    starting = asyncio.create_task(reader.__aenter__())
    await asyncio.sleep(3)
    assert (await reader.status()).gate == "opening"
    assert await reader.query(STALE_BALANCE) == shown
    assert not await is_served(reader, BALANCE)
    assert not starting.done()

    await scene.journals.server.connect().serve(STORED_SUBJECT, scene.respond)
    await starting
    await reader.__aexit__()


async def test_a_reader_starts_when_the_backup_ends_at_the_first_frame_in_nats(tmp_path):
    """So it is after a restore, if a writer appends a frame between the first cut and the start."""
    wallet = Wallet(tmp_path)
    await wallet.append(1, FRAME_COUNT)
    await wallet.truncate()
    stored = wallet.server.streams[journal_stream(0)].first

    async def respond(_request):
        await asyncio.sleep(0.001)
        return msgspec.msgpack.encode(StoredEnds({0: stored}, 0, LEASE_S))

    await wallet.server.connect().serve(STORED_SUBJECT, respond)
    wallet.server.network_model = SeededNetworkModel(Random(0), Counter(), Counter())
    wallet.server.network_model.is_over = True
    broker = wallet.server.connect()
    broker.archive = wallet.archive
    settings = JournalSettings(partition_count=1, data_dir=tmp_path, archive=wallet.archive)
    stop = asyncio.Event()
    await serve_on(broker, settings, stop, ready=stop.set, is_gated=True)

    mark = read_high_water_mark(high_water_mark_path(tmp_path, 0, "reader"))
    assert mark.stream_sequence == stored
