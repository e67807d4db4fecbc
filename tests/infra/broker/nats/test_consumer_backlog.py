"""A consumer whose messages are not read applies backpressure."""

import pytest

from tests.infra.broker.nats.journal_replicas import WHOLE, Replicas, read

pytestmark = [pytest.mark.server, pytest.mark.slow]


async def test_unread_messages_are_bounded_however_often_a_consumer_is_replaced(
    replicas: Replicas,
) -> None:
    replicas.set_limits(buffered_bytes_max=2 * len(b"frame"))
    consumer = await replicas.consume(WHOLE)
    replicas.responses_after = 2
    for made in (2, 3, 4):
        consumer.reset()
        await replicas.until_created(made)
        await replicas.until_copied(WHOLE)  # so long, what the consumer delivers comes too
    assert consumer.backlog == 2
    assert await read(consumer, 5) == [1, 2, 3, 4, 5]
    await consumer.close()


async def test_a_full_buffer_does_not_count_as_a_silent_consumer(replicas: Replicas) -> None:
    """Heartbeats are held back too. A second consumer shows that enough time has passed."""
    other = Replicas(replicas.broker)
    for each in (replicas, other):
        each.set_limits(buffered_bytes_max=5 * len(b"frame"), silence_s=0.05)
    replicas.responses_after = 5
    consumer = await replicas.consume(WHOLE)
    consumer.reset()
    also = await other.consume(WHOLE)
    assert await read(also, 5) == [1, 2, 3, 4, 5]
    await other.until_created(6)
    assert replicas.read == 2 * [WHOLE]
    await consumer.close()
    await also.close()


async def test_messages_beyond_the_budget_of_the_process_are_dropped_and_read_again(
    replicas: Replicas,
) -> None:
    replicas.set_limits(buffered_bytes_max=2 * len(b"frame"))
    replicas.budget.bytes_left = one_message = 500
    replicas.responses_after = 2
    consumer = await replicas.consume(WHOLE)
    await replicas.until_copied(WHOLE)
    assert replicas.budget.bytes_left >= 0
    replicas.responses_after = 0
    assert await read(consumer, 5) == [1, 2, 3, 4, 5]
    await consumer.close()
    assert replicas.budget.bytes_left == one_message
