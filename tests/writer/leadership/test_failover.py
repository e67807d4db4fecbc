"""Failover: the partitions of a crashed, failed or stopped writer get a new leader."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

import msgspec
import pytest

from contracts.subjects import RENEWAL_SUBJECT, journal_stream, journal_subject
from simulation.broker.consumer import MemoryConsumer
from tests.writer.running import ALL, PARTITIONS, WriterCluster, faulty, never
from writer.leadership.leases import LeaseMessage

pytestmark = pytest.mark.virtual_time


@pytest.fixture
def wallet(tmp_path: Path) -> WriterCluster:
    return WriterCluster(tmp_path)


@pytest.mark.parametrize("situation", ["it recovers", "it can't lead"])
async def test_a_standby_takes_over_from_a_leader_that_fails(
    wallet: WriterCluster, monkeypatch: pytest.MonkeyPatch, situation: str
) -> None:
    """Also if it can't read another partition's journal."""
    async with wallet.writer("d"), wallet.writer("a") as a:
        await wallet.until_even()
        await wallet.until(lambda: not any(each.is_new for each in a.election.leaderships.values()))
        unread, broken, *_ = (each for each in a.all_partitions if each.is_leading.is_set())
        async with wallet.writer("b") as b:
            (unreadable,) = (
                each for each in b.all_partitions if each.partition == unread.partition
            )
            monkeypatch.setattr(unreadable.snapshots, "restore", never)
            (standby,) = (each for each in b.all_partitions if each.partition == broken.partition)
            await wallet.until(lambda: b.election.leaderships[broken.partition].is_ready)
            wallet.connections["d"].die()
            wallet.running.pop("d")
            await wallet.until(lambda: wallet.load()["a"] == len(ALL))
            if situation == "it recovers":
                monkeypatch.setattr(broken.snapshots, "restore", never)
            else:
                monkeypatch.setattr(wallet.connections["a"], "restore_queue", faulty)
            wallet.server.publish(journal_subject(broken.partition), b"no frame at all")
            if broken.partition in range(PARTITIONS):
                await wallet.open_account(broken.partition)
            async with asyncio.timeout(0.1):
                await standby.is_leading.wait()


async def test_a_writer_that_fails_does_not_take_the_partition_again_before_it_has_recovered(
    wallet: WriterCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with wallet.writer("a") as a, wallet.writer("b") as b:
        await wallet.until_even()
        led = next(each for each in b.all_partitions if each.is_leading.is_set())
        (heir,) = (each for each in a.all_partitions if each.partition == led.partition)
        await wallet.until(lambda: a.election.leaderships[led.partition].is_ready)
        monkeypatch.setattr(led.snapshots, "restore", never)
        wallet.server.publish(journal_subject(led.partition), b"no frame at all")
        await wallet.open_account(led.partition)
        await wallet.until(heir.is_leading.is_set)
        assert not b.election.leaderships[led.partition].granted.is_set()


async def test_a_writer_that_reads_a_journal_again_gets_no_partition_meanwhile(
    wallet: WriterCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with wallet.writer("a") as a, wallet.writer("b") as b:
        await wallet.until_even()
        led = next(each for each in b.all_partitions if each.is_leading.is_set())
        before = {each.partition for each in b.all_partitions if each.is_leading.is_set()}
        (heir,) = (each for each in a.all_partitions if each.partition == led.partition)
        monkeypatch.setattr(led.snapshots, "restore", never)
        wallet.server.publish(journal_subject(led.partition), b"no frame at all")
        await wallet.open_account(led.partition)
        await wallet.until(heir.is_leading.is_set)
        await asyncio.sleep(3)
        assert {each.partition for each in b.all_partitions if each.is_leading.is_set()} < before


async def test_a_writer_that_still_reads_journals_only_gets_partitions_without_a_leader(
    wallet: WriterCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_over = asyncio.Event()
    async with wallet.writer("a"):
        await wallet.until_even()
        async with wallet.writer("b") as b:
            last = b.all_partitions[-2]
            restore = last.snapshots.restore

            async def slow(fresh: Callable[[], Any]) -> Any:
                await is_over.wait()
                return await restore(fresh)

            monkeypatch.setattr(last.snapshots, "restore", slow)
            others = [each for each in b.election.leaderships if each != last.partition]
            leaderships = b.election.leaderships
            await wallet.until(lambda: all(leaderships[each].is_ready for each in others))
            await asyncio.sleep(2.0)
            assert wallet.load()["b"] == 0
            wallet.connections["a"].die()
            wallet.running.pop("a")
            await wallet.until(lambda: wallet.load()["b"] == len(others))
            is_over.set()
            await wallet.until(lambda: wallet.load()["b"] == len(ALL))


async def test_a_dead_writers_last_renewal_gets_no_partition_when_it_arrives_late(
    wallet: WriterCluster,
) -> None:
    """A NATS server that was paused delivers what waited in its sockets."""
    async with wallet.writer("a"), wallet.writer("b") as dead:
        await wallet.until_even()
        await wallet.until(lambda: not dead.election.present.is_new)
        last = msgspec.json.encode(LeaseMessage("b", dead.election.present))
        wallet.connections["b"].die()
        wallet.running.pop("b")
        await wallet.until(lambda: wallet.load()["a"] == len(ALL))
        await asyncio.sleep(20)
        epochs = wallet.epochs()
        await wallet.client.publish(RENEWAL_SUBJECT, last)
        await asyncio.sleep(20)
        assert wallet.epochs() == epochs


@pytest.mark.parametrize("first", ["the new one", "the old one"])
async def test_a_leader_that_comes_back_while_another_one_begins_does_not_stop_both(
    wallet: WriterCluster, monkeypatch: pytest.MonkeyPatch, first: str
) -> None:
    """The one that appends first leads."""
    is_begun = asyncio.Event()
    async with wallet.writer("a") as former, wallet.writer("b") as heir:
        await wallet.until_even()
        await wallet.until(lambda: not heir.election.present.is_new)
        led = [each.partition for each in former.all_partitions if each.leader]
        led = [partition for partition in led if partition in range(PARTITIONS)]
        before, append = wallet.epochs_of("a"), wallet.connections["b"].append

        async def slow(*arguments: Any, **options: Any) -> asyncio.Future[int]:
            is_begun.set()
            if first == "the old one":
                await asyncio.sleep(0.5)
                return await append(*arguments, **options)
            acknowledged = await append(*arguments, **options)
            await asyncio.sleep(0.5)
            return acknowledged

        monkeypatch.setattr(wallet.connections["b"], "append", slow)
        wallet.connections["a"].cut()
        await is_begun.wait()
        wallet.connections["a"].reconnect()
        if first == "the old one":
            for partition in led:
                await wallet.open_account(partition)
        await asyncio.sleep(0.6)
        leader = former if first == "the old one" else heir
        assert {each.partition for each in leader.all_partitions if each.leader} >= {*led}
        assert wallet.epochs_of("a") == before


@pytest.mark.parametrize("iterations", range(8))
async def test_a_standby_gets_its_share_however_soon_an_unused_grant_is_withdrawn(
    wallet: WriterCluster, iterations: int
) -> None:
    async with wallet.writer("a"):
        await wallet.until_even()
        async with wallet.writer("b") as b:
            leadership = b.election.leaderships[0]
            await wallet.until(lambda: leadership.is_ready)
            leadership.grant()
            for _ in range(iterations):
                await asyncio.sleep(0)
            leadership.withdraw()
            await wallet.until_even()


@pytest.mark.parametrize("leader_dies", [False, True])
async def test_a_writer_that_returns_from_isolation_displaces_no_leader_until_it_has_caught_up(
    wallet: WriterCluster, *, leader_dies: bool
) -> None:
    """Its partitions would stop for the whole catch-up. It still replaces a dead leader."""
    async with wallet.writer("a"), wallet.writer("b") as b:
        await wallet.until_even()
        await wallet.until(lambda: not any(each.is_new for each in b.election.leases.live.values()))
        standing_by = b.election.present.ready
        consumers = [
            consumer
            for partition in standing_by
            for consumer in wallet.server.streams[journal_stream(partition)].consumers
        ]
        wallet.connections["b"].cut()
        await wallet.until(lambda: wallet.load()["a"] == len(ALL))
        await wallet.open_account(min(standing_by))
        await asyncio.sleep(20)

        for consumer in consumers:
            assert isinstance(consumer, MemoryConsumer)
            consumer.stall(for_s=15)
        wallet.connections["b"].reconnect()
        epochs = wallet.epochs_of("a")
        await asyncio.sleep(12)  # longer than a standby that has caught up stays new
        assert wallet.load()["a"] == len(ALL)
        assert wallet.epochs_of("a") == epochs

        if leader_dies:
            wallet.connections["a"].die()
            wallet.running.pop("a")
            await asyncio.sleep(2)
            assert b.election.present.leads.keys() == set(ALL)
        await wallet.until_even()


async def test_a_standby_stays_a_preferred_successor_although_some_of_its_probes_fail(
    wallet: WriterCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with wallet.writer("a"), wallet.writer("b") as b:
        await wallet.until_even()
        await wallet.until(lambda: not b.election.present.is_new)
        with monkeypatch.context() as stall:
            stall.setattr(wallet.connections["b"], "put", faulty)
            await wallet.until(lambda: not b.election.present.has_quorum)
            assert not b.election.present.is_new
        await wallet.until(lambda: b.election.present.has_quorum)
        assert not b.election.present.is_new
