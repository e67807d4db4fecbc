"""A following leaves a copy that lags, though its server sends heartbeats."""

import pytest

from infra.broker.nats import ordered_consumer as nats_following
from tests.infra.broker.nats.copies_of_journal import WHOLE, Copies, read

pytestmark = pytest.mark.server


async def test_a_lagging_copy_is_replaced_though_its_server_sends_heartbeats(
    copies: Copies, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The consumer does not know that the stream has further messages."""
    check_often(monkeypatch)
    await copies.make("FOUR", 5)
    consumer = await copies.follow("FOUR", WHOLE)
    assert await read(consumer, 5) == [1, 2, 3, 4, 5]
    assert copies.read == ["FOUR", WHOLE]
    await consumer.close()


async def test_if_all_copies_lag_one_is_followed_until_it_catches_up(
    copies: Copies, monkeypatch: pytest.MonkeyPatch
) -> None:
    check_often(monkeypatch)
    await copies.make("NONE", 1, 2, 3, 4, 5)
    consumer = await copies.follow("NONE")
    await copies.until_asked(3)
    copies.next = [WHOLE]
    assert await read(consumer, 5) == [1, 2, 3, 4, 5]
    await consumer.close()


async def test_a_complete_copy_is_kept(copies: Copies, monkeypatch: pytest.MonkeyPatch) -> None:
    check_often(monkeypatch)
    consumer = await copies.follow(WHOLE)
    assert await read(consumer, 5) == [1, 2, 3, 4, 5]
    await copies.until_asked(10)
    await copies.append(5)
    assert await read(consumer, 6) == [6]
    assert copies.read == [WHOLE]
    await consumer.close()


async def test_a_copy_is_kept_if_its_missing_messages_expired(
    copies: Copies, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An idle queue drops its old messages, and still counts them."""
    check_often(monkeypatch)
    copies.leads = WHOLE
    await copies.purge(WHOLE)
    consumer = await copies.follow(WHOLE)
    await copies.until_asked(5)
    assert copies.read == [WHOLE]
    await consumer.close()


async def test_a_consumer_is_replaced_while_the_leader_does_not_answer(
    copies: Copies, monkeypatch: pytest.MonkeyPatch
) -> None:
    check_often(monkeypatch)
    copies.leader_responses.clear()
    consumer = await copies.follow(WHOLE)
    assert await read(consumer, 5) == [1, 2, 3, 4, 5]
    await copies.until_asked(1)
    consumer.reset()
    await copies.until_made(2)
    await consumer.close()


async def test_a_stream_without_a_leader_is_checked_as_often_as_before(
    copies: Copies, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The next leader often has messages that this copy lacks."""
    check_often(monkeypatch)
    monkeypatch.setattr(nats_following, "_LAG_CHECK_S_MAX", 1_000)
    copies.leader_responses.clear()
    consumer = await copies.follow(WHOLE)
    await copies.until_asked(14)
    await consumer.close()


def check_often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(nats_following, "_LAG_S", 0.05)
    monkeypatch.setattr(nats_following, "_LAG_CHECK_S_MAX", 0.1)
