"""A following whose messages are not read."""

import pytest

from infra.broker.nats import buffer as nats_buffer
from infra.broker.nats import ordered_consumer as nats_following
from tests.infra.broker.nats.copies_of_journal import WHOLE, Copies, read

pytestmark = pytest.mark.server


async def test_unread_messages_are_bounded_however_often_a_consumer_is_replaced(
    copies: Copies, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(nats_buffer, "_BUFFERED_BYTES_MAX", 2 * len(b"frame"))
    consumer = await copies.follow(WHOLE)
    copies.responses_after = 2
    for made in (2, 3, 4):
        consumer.reset()
        await copies.until_made(made)
        await copies.until_copied(WHOLE)  # so long, what the consumer delivers comes too
    assert consumer.backlog == 2
    assert await read(consumer, 5) == [1, 2, 3, 4, 5]
    await consumer.close()


async def test_a_full_buffer_does_not_count_as_a_silent_consumer(
    copies: Copies, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Heartbeats wait then. A second following shows that enough time has passed."""
    other = Copies(copies.broker)
    copies.responses_after = 5
    consumer = await copies.follow(WHOLE)
    also = await other.follow(WHOLE)
    assert await read(also, 5) == [1, 2, 3, 4, 5]
    monkeypatch.setattr(nats_buffer, "_BUFFERED_BYTES_MAX", 5 * len(b"frame"))
    monkeypatch.setattr(nats_following, "_SILENCE_S", 0.05)
    consumer.reset()
    also.reset()
    await other.until_made(6)
    assert copies.read == 2 * [WHOLE]
    await consumer.close()
    await also.close()
