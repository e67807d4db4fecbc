"""A consumer abandons a lagging replica, even though its server sends heartbeats."""

import pytest

from infra.broker.nats import ordered_consumer
from tests.infra.broker.nats.journal_replicas import WHOLE, Replicas, read

pytestmark = [pytest.mark.server, pytest.mark.slow]


async def test_a_lagging_replica_is_abandoned_although_its_server_sends_heartbeats(
    replicas: Replicas, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The consumer does not know that the stream has further messages."""
    check_often(monkeypatch)
    await replicas.make("FOUR", 5)
    consumer = await replicas.consume("FOUR", WHOLE)
    assert await read(consumer, 5) == [1, 2, 3, 4, 5]
    assert replicas.read == ["FOUR", WHOLE]
    await consumer.close()


async def test_if_all_replicas_lag_one_is_consumed_until_it_catches_up(
    replicas: Replicas, monkeypatch: pytest.MonkeyPatch
) -> None:
    check_often(monkeypatch)
    await replicas.make("NONE", 1, 2, 3, 4, 5)
    consumer = await replicas.consume("NONE")
    await replicas.until_queried(3)
    replicas.next = [WHOLE]
    assert await read(consumer, 5) == [1, 2, 3, 4, 5]
    await consumer.close()


async def test_a_complete_replica_is_kept(
    replicas: Replicas, monkeypatch: pytest.MonkeyPatch
) -> None:
    check_often(monkeypatch)
    consumer = await replicas.consume(WHOLE)
    assert await read(consumer, 5) == [1, 2, 3, 4, 5]
    await replicas.until_queried(10)
    await replicas.append(5)
    assert await read(consumer, 6) == [6]
    assert replicas.read == [WHOLE]
    await consumer.close()


async def test_a_replica_is_kept_if_its_missing_messages_expired(
    replicas: Replicas, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An idle queue drops its old messages, and still counts them."""
    check_often(monkeypatch)
    replicas.leads = WHOLE
    await replicas.purge(WHOLE)
    consumer = await replicas.consume(WHOLE)
    await replicas.until_queried(5)
    assert replicas.read == [WHOLE]
    await consumer.close()


async def test_a_consumer_is_replaced_while_the_leader_is_unresponsive(
    replicas: Replicas, monkeypatch: pytest.MonkeyPatch
) -> None:
    check_often(monkeypatch)
    replicas.leader_responses.clear()
    consumer = await replicas.consume(WHOLE)
    assert await read(consumer, 5) == [1, 2, 3, 4, 5]
    await replicas.until_queried(1)
    consumer.reset()
    await replicas.until_created(2)
    await consumer.close()


async def test_a_stream_without_a_leader_is_checked_as_often_as_before(
    replicas: Replicas, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The next leader often has messages that this replica lacks."""
    check_often(monkeypatch)
    monkeypatch.setattr(ordered_consumer, "_LAG_CHECK_S_MAX", 1_000)
    replicas.leader_responses.clear()
    consumer = await replicas.consume(WHOLE)
    await replicas.until_queried(14)
    await consumer.close()


def check_often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ordered_consumer, "_LAG_S", 0.05)
    monkeypatch.setattr(ordered_consumer, "_LAG_CHECK_S_MAX", 0.1)
