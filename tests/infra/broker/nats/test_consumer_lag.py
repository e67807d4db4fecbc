"""A consumer abandons a lagging replica, even though its server sends heartbeats."""

import pytest

from tests.infra.broker.nats.journal_replicas import WHOLE, Replicas, read

pytestmark = [pytest.mark.server, pytest.mark.slow]


async def test_a_lagging_replica_is_abandoned_although_its_server_sends_heartbeats(
    replicas: Replicas,
) -> None:
    """The consumer does not know that the stream has further messages."""
    check_often(replicas)
    await replicas.make("FOUR", 5)
    consumer = await replicas.consume("FOUR", WHOLE)
    assert await read(consumer, 5) == [1, 2, 3, 4, 5]
    assert replicas.read == ["FOUR", WHOLE]
    await consumer.close()


async def test_if_all_replicas_lag_one_is_consumed_until_it_catches_up(replicas: Replicas) -> None:
    check_often(replicas)
    await replicas.make("NONE", 1, 2, 3, 4, 5)
    consumer = await replicas.consume("NONE")
    await replicas.until_queried(3)
    replicas.next = [WHOLE]
    assert await read(consumer, 5) == [1, 2, 3, 4, 5]
    await consumer.close()


async def test_a_complete_replica_is_kept(replicas: Replicas) -> None:
    check_often(replicas)
    consumer = await replicas.consume(WHOLE)
    assert await read(consumer, 5) == [1, 2, 3, 4, 5]
    await replicas.until_queried(10)
    await replicas.append(5)
    assert await read(consumer, 6) == [6]
    assert replicas.read == [WHOLE]
    await consumer.close()


async def test_a_replica_is_kept_if_its_missing_messages_expired(replicas: Replicas) -> None:
    """An idle queue drops its old messages, and still counts them."""
    check_often(replicas)
    replicas.leads = WHOLE
    await replicas.purge(WHOLE)
    consumer = await replicas.consume(WHOLE)
    await replicas.until_queried(5)
    assert replicas.read == [WHOLE]
    await consumer.close()


async def test_a_consumer_is_replaced_while_the_leader_is_unresponsive(replicas: Replicas) -> None:
    check_often(replicas)
    replicas.leader_responses.clear()
    consumer = await replicas.consume(WHOLE)
    assert await read(consumer, 5) == [1, 2, 3, 4, 5]
    await replicas.until_queried(1)
    consumer.reset()
    await replicas.until_created(2)
    await consumer.close()


async def test_a_stream_without_a_leader_is_checked_as_often_as_before(replicas: Replicas) -> None:
    """The next leader often has messages that this replica lacks."""
    check_often(replicas)
    replicas.set_limits(lag_check_s_max=1_000)
    replicas.leader_responses.clear()
    consumer = await replicas.consume(WHOLE)
    await replicas.until_queried(14)
    await consumer.close()


def check_often(replicas: Replicas) -> None:
    replicas.set_limits(lag_s=0.05, lag_check_s_max=0.1)
