"""A consumer finds a complete replica among damaged ones, or fails."""

import pytest

from infra.broker.nats.ordered_consumer import NatsConsumer
from infra.broker.nats.push_consumer import HEARTBEAT_S
from infra.broker.port import FatalBrokerError
from tests.infra.broker.nats.journal_replicas import WHOLE, Replicas, read

pytestmark = [pytest.mark.server, pytest.mark.slow]


async def test_a_replica_with_a_gap_is_abandoned_for_another(replicas: Replicas) -> None:
    await replicas.make("GAP", 3)
    consumer = await replicas.consume("GAP", WHOLE)
    assert await read(consumer, 5) == [1, 2, 3, 4, 5]
    assert replicas.read == ["GAP", WHOLE]
    await consumer.close()


async def test_late_messages_from_an_abandoned_replica_are_ignored(
    replicas: Replicas, caplog: pytest.LogCaptureFixture
) -> None:
    """The old consumer delivers messages after the gap, and a heartbeat, until it is dropped."""
    replicas.set_limits(retry_s=1.5 * HEARTBEAT_S)
    await replicas.make("GAP", 3)
    consumer = await replicas.consume("GAP", WHOLE, "GAP")
    assert await read(consumer, 2) == [1, 2]
    await replicas.append(5)
    await replicas.until_copied("GAP")
    assert await read(consumer, 6) == [3, 4, 5, 6]
    assert replicas.read == ["GAP", WHOLE]
    assert "were lost" not in caplog.text, "then another consumer would be made at once"
    await consumer.close()


async def test_a_replica_without_its_first_messages_is_abandoned(replicas: Replicas) -> None:
    await replicas.make("LATE", 1, 2)
    consumer = await replicas.consume("LATE", WHOLE)
    assert await read(consumer, 5) == [1, 2, 3, 4, 5]
    assert replicas.read == ["LATE", WHOLE]
    await consumer.close()


async def test_replicas_with_different_gaps_together_yield_all_messages(replicas: Replicas) -> None:
    """The attempt count is reset for each gap."""
    replicas.set_limits(replica_attempts_max=2)
    for lost in (2, 3, 4):
        await replicas.make(f"WITHOUT_{lost}", lost)
    consumer = await replicas.consume("WITHOUT_2", "WITHOUT_3", "WITHOUT_4", "WITHOUT_2")
    assert await read(consumer, 5) == [1, 2, 3, 4, 5]
    await consumer.close()


async def test_a_message_that_no_replica_has_fails_the_consumer(replicas: Replicas) -> None:
    replicas.set_limits(replica_attempts_max=3)
    await replicas.make("GAP", 3, 4)
    consumer = await replicas.consume("GAP")
    assert await read(consumer, 2) == [1, 2]
    with pytest.raises(
        FatalBrokerError,
        match=r"EVT_0: messages 3 to 4 .* tried 3 times.* Stop it and check its files",
    ):
        await read(consumer, 5)
    assert replicas.read == 3 * ["GAP"]
    await consumer.close()


async def test_a_gap_is_not_fatal_before_the_replica_count_is_known(
    replicas: Replicas,
) -> None:
    """Only the response to the consumer's creation says that the stream is replicated."""
    await replicas.make("GAP", 3)
    replicas.responses_after = 2
    consumer = await replicas.consume("GAP", WHOLE)
    assert await read(consumer, 5) == [1, 2, 3, 4, 5]
    await consumer.close()


LACKING = {"it ends before": (4, 5), "it lacks it": (4,), "it has another": ()}
"""Messages that a replica lacks, after the first four were read from another one."""


async def consume_first_four(replicas: Replicas, *names: str) -> NatsConsumer:
    """Read four messages from a replica that has only those. Later consumers get other ones."""
    await replicas.make("FOUR", 5)
    consumer = await replicas.consume("FOUR")
    assert await read(consumer, 4) == [1, 2, 3, 4]
    replicas.next = list(names)
    consumer.reset()
    return consumer


async def make_lacking(replicas: Replicas, lost: tuple[int, ...]) -> None:
    if lost:
        await replicas.make("LACKING", *lost)
    else:
        await replicas.make_other("LACKING", 6)


@pytest.mark.parametrize("lost", LACKING.values(), ids=LACKING)
async def test_a_replica_without_the_last_read_message_is_abandoned(
    replicas: Replicas, lost: tuple[int, ...], caplog: pytest.LogCaptureFixture
) -> None:
    await make_lacking(replicas, lost)
    consumer = await consume_first_four(replicas, "LACKING", "LACKING", WHOLE)
    assert await read(consumer, 5) == [5]
    assert replicas.read == ["FOUR", "LACKING", "LACKING", WHOLE]
    assert caplog.text.count("can't be read from this server's copy") == 1
    await consumer.close()


@pytest.mark.parametrize("lost", LACKING.values(), ids=LACKING)
async def test_a_read_message_that_every_replica_has_lost_fails_the_consumer(
    replicas: Replicas, lost: tuple[int, ...]
) -> None:
    """Otherwise messages of another history would be read as the same journal."""
    replicas.set_limits(replica_attempts_max=3)
    await make_lacking(replicas, lost)
    consumer = await consume_first_four(replicas, "LACKING")
    with pytest.raises(
        FatalBrokerError, match=r"EVT_0: message 4, which was read before, .* tried 3 times"
    ):
        await read(consumer, 5)
    assert replicas.read == ["FOUR", *3 * ["LACKING"]]
    await consumer.close()
