"""A waiting wallet's cuts take few requests and uploads, and are consistent all the same."""

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import cache
from pathlib import Path
from typing import Any, Final

import pytest

from backup.history.stored_cuts import Cut
from backup.service.metrics import BackupMetrics
from backup.service.waiting.awaited_cuts import AwaitedCutWriter
from backup.service.waiting.on_demand import CutsOnDemand
from contracts.chain import tip_after
from contracts.messages.commands import OpenAccount
from contracts.partitions import all_partitions
from contracts.slot_map import SlotMap
from contracts.subjects import API_KEYS_SUBJECT, journal_stream
from infra.backup.locations import Folder
from infra.broker.port import Broker, Consumer, Extent
from infra.broker.slot_map import ensure_slot_map
from infra.broker.stored_ends import Wanted, request_stored
from simulation.broker.broker import MemoryServer
from tests.backup.backup_world import (
    PARTITIONS,
    Frames,
    History,
    by_partition,
    frames_of,
    store,
    until,
)
from tests.backup.growing_wallet import SECRET, SMALL, all_frames, stored

pytestmark = pytest.mark.virtual_time

LIMITS: Final = SMALL._replace(
    part_bytes=10**7, increments=1_000, listing_ms=10**9, idle_listing_ms=10**9
)
DELIVERY_S: Final = 0.001
UPLOAD_S: Final = 0.025


class LaggingConsumer:
    """A consumer at which no message has arrived until it is read."""

    backlog = 0

    def __init__(self, consumer: Consumer) -> None:
        self._consumer = consumer

    def __aiter__(self) -> Any:
        return aiter(self._consumer)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._consumer, name)


class ObservedBroker:
    """Counts the requests for a stream's end, and can delay the delivery of one journal."""

    def __init__(self, broker: Broker, lagging: int | None = None) -> None:
        self.requests = Counter[str]()
        self._broker = broker
        self._lagging = None if lagging is None else journal_stream(lagging)

    async def extent(self, stream: str) -> Extent:
        self.requests[stream] += 1
        return await self._broker.extent(stream)

    async def last_sequence(self, stream: str) -> int:
        self.requests[stream] += 1
        return await self._broker.last_sequence(stream)

    async def consume(self, stream: str, **options: Any) -> Any:
        consumer = await self._broker.consume(stream, **options)
        return LaggingConsumer(consumer) if stream == self._lagging else consumer

    def __getattr__(self, name: str) -> Any:
        return getattr(self._broker, name)


class SlowCutWriter(AwaitedCutWriter):
    """Uploads as slowly as to a bucket, in virtual time."""

    async def _upload(self, cut: Cut) -> None:
        await asyncio.sleep(UPLOAD_S)
        await super()._upload(cut)


@cache
def frames_of_one_partition() -> Frames:
    world = History(1)
    for name in "abc":
        world.command(OpenAccount(name, "USD", 0))
    return world.written


async def new_wallet(partition_count: int, frames: Frames) -> Broker:
    server = MemoryServer(time.time_ns)
    server.generation = 1
    broker = server.connect()
    await broker.ensure_streams(partition_count)
    await ensure_slot_map(broker, SlotMap(partition_count))
    await store(broker, frames)
    return broker


@asynccontextmanager
async def service(broker: Any, folder: Path) -> AsyncIterator[AwaitedCutWriter]:
    """Yield a service that has stored its first cut."""
    async with SlowCutWriter(broker, Folder(folder), SECRET, limits=LIMITS) as cuts:
        await cuts.advance()
        yield cuts


async def deliver(broker: Broker, frames: Frames) -> None:
    await store(broker, frames)
    await asyncio.sleep(DELIVERY_S)


@pytest.mark.parametrize("partition_count", [1, PARTITIONS])
async def test_a_cut_asks_about_each_stream_once_and_about_a_lone_partition_never(
    partition_count: int, tmp_path: Path
) -> None:
    frames = frames_of_one_partition() if partition_count == 1 else all_frames()[:30]
    broker = await new_wallet(partition_count, frames[:-1])
    observed = ObservedBroker(broker)
    async with service(observed, tmp_path) as cuts:
        await deliver(broker, frames[-1:])
        assert cuts.has_backlog
        observed.requests.clear()
        await cuts.advance()
        assert not cuts.has_backlog
    journal_count = 0 if partition_count == 1 else len(all_partitions(partition_count))
    assert list(observed.requests.values()) == [1] * journal_count
    assert len(await frames_of(stored(Folder(tmp_path)))) == len(frames)


@pytest.mark.parametrize("lagging", all_partitions(PARTITIONS))
async def test_a_cut_has_the_causes_of_its_frames_although_a_journal_is_delivered_late(
    lagging: int, tmp_path: Path
) -> None:
    frames = all_frames()
    broker = await new_wallet(PARTITIONS, frames[:10])
    async with service(ObservedBroker(broker, lagging), tmp_path) as cuts:
        for end in range(20, 160, 10):
            await deliver(broker, frames[end - 10 : end])
            await cuts.advance()
            found = await frames_of(stored(Folder(tmp_path)))
            newest_ms = max(tip_after(data).at_ms for _, data in found)
            assert len(found) > end - 10
            assert by_partition(found) == by_partition(until(frames[:end], newest_ms))


async def test_a_cut_that_has_not_asked_for_the_end_claims_no_time_beyond_its_frames(
    tmp_path: Path,
) -> None:
    frames = frames_of_one_partition()
    broker = await new_wallet(1, frames[:-1])
    async with service(broker, tmp_path) as cuts:
        await deliver(broker, frames[-1:])
        await cuts.advance()
    cut = stored(Folder(tmp_path)).cut
    assert cut.complete_ms < cut.tips[0].at_ms


@pytest.mark.parametrize(("frame_count", "is_one_cut"), [(3, True), (30, False)])
async def test_the_frames_of_one_payment_share_a_cut_but_a_steady_stream_delays_none_for_long(
    *, frame_count: int, is_one_cut: bool, tmp_path: Path
) -> None:
    frames = all_frames()
    broker = await new_wallet(PARTITIONS, frames[:10])

    async def wait_until_stored(partition: int) -> None:
        end = await broker.last_sequence(journal_stream(partition))
        await request_stored(broker, Wanted({partition: end}))

    stop = asyncio.Event()
    async with (
        SlowCutWriter(broker, Folder(tmp_path), SECRET, limits=LIMITS) as cuts,
        asyncio.TaskGroup() as tasks,
    ):
        metrics = BackupMetrics(lambda: cuts.covered_ms, tmp_path)
        tasks.create_task(CutsOnDemand(broker, cuts, metrics, None).run(stop))
        await asyncio.sleep(0.5)
        for frame in frames[10 : 10 + frame_count]:
            await store(broker, [frame])
            tasks.create_task(wait_until_stored(frame[0]))
            await asyncio.sleep(0.002)
        await asyncio.sleep(0.2)
        cut = stored(Folder(tmp_path)).cut
        stop.set()
    assert cut.length == 10 + frame_count
    assert (cut.number == 2) == is_one_cut


async def test_a_change_of_the_keys_that_nobody_waits_for_is_stored_within_a_second(
    tmp_path: Path,
) -> None:
    broker = await new_wallet(1, frames_of_one_partition())
    async with service(broker, tmp_path) as cuts:
        await broker.put(API_KEYS_SUBJECT, b"[]")
        await asyncio.sleep(1)
        await cuts.advance()
    assert stored(Folder(tmp_path)).cut.api_keys == "[]"
