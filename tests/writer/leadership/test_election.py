"""Writers on one in-memory broker share the partitions, even when one crashes or stops."""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any
from unittest.mock import patch

import msgspec
import pytest

from contracts.limits import ELECTION_MS_MAX, QUEUE_OUTAGE_MS_MAX
from contracts.subjects import RENEWAL_SUBJECT, journal_subject
from infra.broker.port import APPEND_S_MAX, AppendTimeoutError, NoResponseError
from tests.writer.running import ALL, PARTITIONS, WriterCluster, faulty, never
from writer.bootstrap import writer_status
from writer.leadership.leadership import Leadership
from writer.leadership.leases import LEASE_MS, LEASE_RENEWED_MS, LeaseMessage, Renewal

pytestmark = pytest.mark.virtual_time


@pytest.fixture
def wallet(tmp_path: Path) -> WriterCluster:
    return WriterCluster(tmp_path)


def test_leadership_that_is_withdrawn_before_its_use_delays_no_other_writer() -> None:
    leadership = Leadership(lambda: None, lambda: False)
    leadership.grant()
    leadership.withdraw()
    assert not leadership.use()
    assert not leadership.is_used


async def test_a_writer_alone_leads_everything(wallet: WriterCluster) -> None:
    async with wallet.writer("a"):
        await wallet.until_even()


async def test_writers_that_come_and_go_share_evenly(wallet: WriterCluster) -> None:
    async with wallet.writer("a"):
        await wallet.until_even()
        async with wallet.writer("b"):
            await wallet.until_even()
            async with wallet.writer("c"), wallet.writer("d"):
                await wallet.until_even()
            await wallet.until_even()
        await wallet.until_even()


async def test_a_writer_that_stops_hands_over_without_waiting_for_its_lease(
    wallet: WriterCluster,
) -> None:
    async with wallet.writer("a") as leaving, wallet.writer("b") as staying:
        await wallet.until_even()
        await leaving.election.leave()
        assert not any(writer.is_leading.is_set() for writer in leaving.all_partitions)
        async with asyncio.timeout(LEASE_RENEWED_MS / 1_000):
            await wallet.until(lambda: wallet.load()["b"] == len(ALL))
        assert "a" not in staying.election.leases.live


async def test_a_writer_whose_broker_stores_nothing_no_longer_says_that_it_leads(
    wallet: WriterCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """For example when two of three NATS servers are down. A NATS election takes less time."""
    async with wallet.writer("a") as writers:
        await wallet.until_even()
        monkeypatch.setattr(wallet.connections["a"], "put", never)
        await asyncio.sleep(ELECTION_MS_MAX / 1_000)
        assert len(writer_status(writers).partitions) == PARTITIONS
        await asyncio.sleep(QUEUE_OUTAGE_MS_MAX / 1_000)
        status = writer_status(writers)
        assert (status.partitions, status.coordinators) == ([], [])


async def test_a_dead_writers_partitions_are_taken_over(wallet: WriterCluster) -> None:
    async with wallet.writer("a"), wallet.writer("b"):
        await wallet.until_even()
        wallet.connections["a"].die()
        wallet.running.pop("a")
        await wallet.until(lambda: wallet.load()["b"] == len(ALL))


async def test_another_groups_renewals_expire_leases_but_otherwise_recompute_no_assignment(
    wallet: WriterCluster,
) -> None:
    async def renew(writer_id: str) -> None:
        message = LeaseMessage(writer_id, Renewal(ready=frozenset([PARTITIONS]), leads={}))
        await wallet.client.publish(RENEWAL_SUBJECT, msgspec.json.encode(message))
        await asyncio.sleep(0.005)

    async with wallet.writer("a") as writers:
        await wallet.until_even()
        leases = writers.election.leases
        await renew("dying")
        renewal_count = LEASE_MS // 5 + 1
        with patch.object(leases, "assigned", wraps=leases.assigned) as counted:
            for _ in range(renewal_count):
                await renew("living")
        assert leases.live.keys() == {"a", "living"}
        assert counted.call_count < renewal_count / 5


async def test_no_partition_is_handed_to_a_dead_writer(wallet: WriterCluster) -> None:
    async with wallet.writer("b"):
        async with wallet.writer("a"):
            await wallet.until_even()
            wallet.connections["a"].die()
            wallet.running.pop("a")
            await wallet.until(lambda: wallet.load()["b"] == len(ALL))
        async with wallet.writer("c"):
            await wallet.until_even()


@pytest.mark.slow
async def test_a_writer_that_was_isolated_comes_back_as_one_of_two(wallet: WriterCluster) -> None:
    async with wallet.writer("a"), wallet.writer("b"):
        await wallet.until_even()
        wallet.connections["a"].cut()
        await wallet.until(lambda: wallet.load()["b"] == len(ALL))
        wallet.connections["a"].reconnect()
        await wallet.until(lambda: wallet.load()["a"] > 0)
        await wallet.until_even()


async def test_a_bucket_that_was_lost_with_its_server_is_recreated(wallet: WriterCluster) -> None:
    async with wallet.writer("a"), wallet.writer("b"):
        await wallet.until_even()
        wallet.lose_leases()
        await wallet.until_even()
        async with wallet.writer("c"):
            await wallet.until_even()


async def test_messages_that_are_not_leases_stop_no_writer(wallet: WriterCluster) -> None:
    """With a reader's password, NATS can be made to send its own responses to any subject."""
    acknowledgement = b'{"stream":"CMD_0","seq":1}'
    async with wallet.writer("a"), wallet.writer("b"):
        await wallet.until_even()
        for wrong in (acknowledgement, b"\xff\x00"):
            await wallet.client.publish(RENEWAL_SUBJECT, wrong)
        async with wallet.writer("c"):
            await wallet.until_even()


@pytest.mark.parametrize("silent_s", [0.6, 0.8, 1.5, 3.0])
async def test_while_no_renewals_arrive_all_writers_keep_their_partitions(
    wallet: WriterCluster, monkeypatch: pytest.MonkeyPatch, silent_s: float
) -> None:
    """The writers' messages are briefly lost, while the journals may still have leaders."""

    async def rejected(*_arguments: object, **_options: object) -> int:
        raise NoResponseError("no responders")

    async with wallet.writer("a"), wallet.writer("b"):
        await wallet.until_even()
        epochs = wallet.epochs()
        with monkeypatch.context() as silence:
            for connection in wallet.connections.values():
                silence.setattr(connection, "publish", rejected)
            await asyncio.sleep(silent_s)
        await asyncio.sleep(20.0)
        await wallet.until_even()
        assert wallet.epochs() == epochs


async def test_a_standby_takes_over_while_a_leader_recovers(
    wallet: WriterCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_over = asyncio.Event()
    async with wallet.writer("a") as a, wallet.writer("b") as b:
        await wallet.until_even()
        await wallet.until(lambda: len(b.election.present.ready) == len(ALL) - wallet.load()["b"])
        led = next(writer for writer in a.all_partitions if writer.is_leading.is_set())
        (standby,) = (writer for writer in b.all_partitions if writer.partition == led.partition)
        restore = led.snapshots.restore

        async def slow(fresh: Callable[[], Any]) -> Any:
            await is_over.wait()
            return await restore(fresh)

        monkeypatch.setattr(led.snapshots, "restore", slow)
        wallet.server.publish(journal_subject(led.partition), b"no frame at all")
        await wallet.open_account(led.partition)
        await wallet.until(standby.is_leading.is_set)
        assert not led.is_leading.is_set()
        is_over.set()
        await wallet.until_even()


@pytest.mark.slow
async def test_a_leader_keeps_its_epoch_through_a_long_outage(wallet: WriterCluster) -> None:
    async with wallet.writer("a"):
        await wallet.until_even()
        before = wallet.epochs()
        wallet.connections["a"].cut()
        await asyncio.sleep(600)
        wallet.connections["a"].reconnect()
        await asyncio.sleep(10)
        assert wallet.epochs() == before


async def test_a_writer_that_starts_takes_no_partition_from_a_leader_that_it_has_not_heard_yet(
    wallet: WriterCluster,
) -> None:
    async with wallet.writer("a"):
        await wallet.until_even()
        await asyncio.sleep(0.01)  # its next renewal is almost an interval away
        async with wallet.writer("b"):
            await asyncio.sleep(5)
            assert wallet.epochs_of("b") == 0


async def test_a_dead_writer_is_noticed_while_nats_stores_nothing(
    wallet: WriterCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with wallet.writer("a"), wallet.writer("b") as b, wallet.writer("c"):
        await wallet.until_even()
        for connection in wallet.connections.values():
            monkeypatch.setattr(connection, "put", never)
        wallet.connections["a"].die()
        await asyncio.sleep(1)
        assert b.election.leases.live.keys() == {"b", "c"}


async def test_a_writer_that_hears_no_other_takes_nothing_over_without_a_quorum(
    wallet: WriterCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its NATS server may be cut off. A claim would depose the others when that server returns."""
    async with wallet.writer("a"), wallet.writer("b") as b:
        await wallet.until_even()
        led = set(b.election.present.leads)
        with monkeypatch.context() as outage:
            outage.setattr(wallet.connections["b"], "put", never)
            await wallet.until(lambda: not writer_status(b).has_quorum)
            wallet.connections["a"].die()
            await asyncio.sleep(10)
            assert b.election.present.leads.keys() == led
        await wallet.until(lambda: wallet.load()["b"] == len(ALL))


# --- leaders that fail ---


@pytest.mark.slow
async def test_a_writer_that_always_fails_as_the_leader_seldom_interrupts_others(
    wallet: WriterCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with wallet.writer("a"):
        await wallet.until_even()
        async with wallet.writer("b"):
            monkeypatch.setattr(wallet.connections["b"], "restore_queue", faulty)
            await asyncio.sleep(60)
            before = wallet.epochs_of("a")
            await asyncio.sleep(180)
            stopped = wallet.epochs_of("a") - before
            assert 0 < stopped <= 18 * len(ALL), "each partition six times a minute at most"
            await wallet.until(lambda: wallet.load() == {"a": len(ALL), "b": 0})


async def test_a_writer_that_stayed_on_standby_leads_as_soon_as_the_partition_has_no_leader(
    wallet: WriterCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with wallet.writer("a"):
        await wallet.until_even()
        async with wallet.writer("b"):
            with monkeypatch.context() as fault:
                fault.setattr(wallet.connections["b"], "restore_queue", faulty)
                await asyncio.sleep(80)
                await wallet.until(lambda: wallet.load() == {"a": len(ALL), "b": 0})
            wallet.connections["a"].die()
            wallet.running.pop("a")
            await wallet.until(lambda: wallet.load()["b"] == len(ALL))


@pytest.mark.slow
async def test_a_writer_that_stayed_on_standby_leads_as_soon_as_the_leader_cannot(
    wallet: WriterCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with wallet.writer("a"):
        await wallet.until_even()
        async with wallet.writer("b") as b:
            with monkeypatch.context() as fault:
                fault.setattr(wallet.connections["b"], "restore_queue", faulty)
                await asyncio.sleep(80)
                await wallet.until(lambda: wallet.load() == {"a": len(ALL), "b": 0})
            monkeypatch.setattr(wallet.connections["a"], "restore_queue", faulty)
            for writer in b.all_partitions[:-1]:
                wallet.server.publish(journal_subject(writer.partition), b"no frame at all")
                await wallet.open_account(writer.partition)
            await wallet.until(
                lambda: all(each.is_leading.is_set() for each in b.all_partitions[:-1])
            )


async def test_a_writer_that_stops_hands_over_when_its_frame_in_flight_is_abandoned(
    wallet: WriterCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The journal's stream is briefly leaderless."""
    is_out = asyncio.Event()

    async def unanswered(*_arguments: object, **_options: object) -> asyncio.Future[int]:
        is_out.set()
        loop = asyncio.get_running_loop()
        future: asyncio.Future[int] = loop.create_future()
        loop.call_later(
            APPEND_S_MAX, future.set_exception, AppendTimeoutError("no acknowledgement")
        )
        return future

    async with wallet.writer("a") as leaving, wallet.writer("b") as staying:
        await wallet.until_even()
        await wallet.until(
            lambda: len(staying.election.present.ready) == len(ALL) - wallet.load()["b"]
        )
        led = next(writer for writer in leaving.all_partitions if writer.is_leading.is_set())
        monkeypatch.setattr(wallet.connections["a"], "append", unanswered)
        await wallet.open_account(led.partition)
        await is_out.wait()
        await leaving.election.leave()
        await asyncio.sleep(0.001)
        assert "a" not in staying.election.leases.live, "no writer waits for its lease to expire"
