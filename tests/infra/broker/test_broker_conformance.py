"""Conformance of every broker implementation: streams and connections.

See `implementations`.
"""

import asyncio

import pytest

from contracts.partitions import COORDINATOR
from contracts.slot_map import SlotMap
from contracts.subjects import (
    command_subject,
    journal_stream,
    journal_subject,
    queue_stream,
    step_subject,
)
from infra.broker.nats.broker import NatsBroker
from infra.broker.port import (
    AppendRejectedError,
    Broker,
    BrokerError,
    DisconnectedError,
    JournalLostError,
    NoResponseError,
    NotAcceptedError,
)
from infra.broker.slot_map import ensure_slot_map
from simulation.broker.broker import MemoryBroker
from tests.infra.broker.implementations import Connect
from tests.infra.broker.sample_journal import JOURNAL, JOURNAL_SUBJECT, append, read, take


async def test_an_append_returns_its_stream_sequence(connect: Connect) -> None:
    broker = await connect()
    assert await broker.last_sequence(JOURNAL) == 0
    assert [await append(broker, data, at) for at, data in enumerate([b"a", b"b"])] == [1, 2]
    assert await broker.last_sequence(JOURNAL) == 2


async def test_appends_in_flight_are_stored_in_their_order(connect: Connect) -> None:
    broker = await connect()
    responses = [
        await broker.append(JOURNAL_SUBJECT, b"%d" % at, expected_last_sequence=at)
        for at in range(50)
    ]
    assert await asyncio.gather(*responses) == list(range(1, 51))
    assert [m.data for m in await read(broker, 50)] == [b"%d" % at for at in range(50)]


async def test_a_single_replica_reports_every_message_that_it_has_delivered(
    connect: Connect,
) -> None:
    """So readers of an unreplicated journal need no writer to learn where it ends."""
    writer, reader = await connect(), await connect()
    assert not (await reader.extent(JOURNAL)).is_replicated
    consumer = await reader.consume(JOURNAL, after=None)
    for last in range(100):
        acknowledged = await writer.append(JOURNAL_SUBJECT, b"a", expected_last_sequence=last)
        (delivered,) = await take(consumer, 1)
        assert await reader.last_sequence(JOURNAL) == delivered.sequence == await acknowledged


async def test_an_append_with_the_wrong_expected_sequence_is_rejected(connect: Connect) -> None:
    broker = await connect()
    await append(broker, b"a", 0)
    for wrong in (0, 2, 7):
        with pytest.raises(AppendRejectedError):
            await append(broker, b"x", wrong)
    assert await broker.last_sequence(JOURNAL) == 1


async def test_an_offered_message_is_stored_or_rejected(connect: Connect) -> None:
    broker = await connect()
    await broker.offer(command_subject(0), b"taken")
    assert await broker.last_sequence(queue_stream(0)) == 1
    with pytest.raises(NotAcceptedError):
        await broker.offer(command_subject(7), b"there is no such queue")


async def test_after_a_rejected_append_the_later_ones_in_flight_are_rejected(
    connect: Connect,
) -> None:
    broker = await connect()
    await append(broker, b"somebody else's", 0)
    responses = [
        await broker.append(JOURNAL_SUBJECT, b"x", expected_last_sequence=at) for at in (0, 2, 3)
    ]
    outcomes = await asyncio.gather(*responses, return_exceptions=True)
    assert [type(outcome) for outcome in outcomes] == [AppendRejectedError] * 3


async def test_a_message_published_to_a_streams_subject_is_stored(connect: Connect) -> None:
    broker = await connect()
    await broker.publish(command_subject(0), b"command")
    consumer = await broker.consume(queue_stream(0), after=None)
    assert [m.data for m in await take(consumer, 1)] == [b"command"]


async def test_a_queue_tells_a_proxys_frame_from_a_writers_by_its_subject(
    connect: Connect,
) -> None:
    broker = await connect()
    subjects = [command_subject(0), step_subject(0), command_subject(0)]
    for subject in subjects:
        await broker.publish(subject, b"frame")
    messages = await take(await broker.consume(queue_stream(0), after=None), 3)
    assert [message.subject for message in messages] == subjects
    for message in messages:
        assert await broker.stored_message(queue_stream(0), message.sequence) == message


async def test_the_coordinator_has_a_queue_of_steps_and_a_journal(connect: Connect) -> None:
    broker = await connect()
    await broker.publish(step_subject(COORDINATOR), b"step")
    await broker.publish(command_subject(0), b"not for it")
    await broker.publish(step_subject(0), b"not for it either")
    consumer = await broker.consume(queue_stream(COORDINATOR), after=None)
    assert [m.data for m in await take(consumer, 1)] == [b"step"]
    assert await broker.last_sequence(queue_stream(COORDINATOR)) == 1
    subject = journal_subject(COORDINATOR)
    assert await (await broker.append(subject, b"frame", expected_last_sequence=0)) == 1
    assert await broker.last_sequence(journal_stream(COORDINATOR)) == 1


async def test_a_stored_message_is_read_by_its_sequence(connect: Connect) -> None:
    broker = await connect()
    await append(broker, b"a\x00\xff", 0)
    message = await broker.stored_message(JOURNAL, 1)
    assert message is not None
    assert (message.sequence, message.data) == (1, b"a\x00\xff")
    assert message.subject == JOURNAL_SUBJECT
    assert await broker.stored_message(JOURNAL, 0) is None
    assert await broker.stored_message(JOURNAL, 2) is None


async def test_consecutive_messages_are_read_together(connect: Connect) -> None:
    broker = await connect()
    for number, data in enumerate((b"a", b"b", b"c")):
        await append(broker, data, number)
    for first, last, expected in ((1, 2, b"ab"), (2, 9, b"bc"), (4, 9, b"")):
        messages = await broker.stored_messages(JOURNAL, first, last)
        assert b"".join(message.data for message in messages) == expected


async def test_a_missing_stream_is_an_error(connect: Connect) -> None:
    broker = await connect()
    with pytest.raises(BrokerError):
        await broker.last_sequence("NO_SUCH")


async def test_creating_streams_is_idempotent(connect: Connect) -> None:
    """A second call changes nothing."""
    broker = await connect()
    await append(broker, b"a", 0)
    await broker.ensure_streams(1)
    assert await broker.last_sequence(JOURNAL) == 1


async def test_a_lost_journal_is_reported_and_never_created_again(connect: Connect) -> None:
    """An empty journal in its place would forget all accounts."""
    broker = await connect()
    await ensure_slot_map(broker, SlotMap(1))
    await delete_stream(broker, JOURNAL)
    await broker.ensure_streams(1)
    with pytest.raises(JournalLostError):
        await broker.last_sequence(JOURNAL)
    with pytest.raises(JournalLostError):
        await broker.stored_message(JOURNAL, 1)
    with pytest.raises(JournalLostError):
        await broker.consume(JOURNAL, after=None)
    other = journal_stream(COORDINATOR)
    assert await broker.last_sequence(other) == 0


async def delete_stream(broker: Broker, stream: str) -> None:
    if isinstance(broker, NatsBroker):
        await broker.api(f"STREAM.DELETE.{stream}")
    else:
        assert isinstance(broker, MemoryBroker)
        broker._server.lose_stream(stream)  # noqa: SLF001  # no connection can ask for that


# --- the connection's end ---


async def test_a_closed_connection_sends_nothing(connect: Connect) -> None:
    broker = await connect()
    assert broker.is_connected
    await broker.close()
    assert not broker.is_connected
    await broker.closed()
    with pytest.raises(DisconnectedError):
        await broker.publish("wallet.res.p", b"")
    with pytest.raises(DisconnectedError):
        await broker.append(JOURNAL_SUBJECT, b"", expected_last_sequence=0)
    with pytest.raises(NoResponseError):
        await broker.request("wallet.qry.0", b"", timeout_s=0.2)


async def test_what_was_published_before_a_close_is_sent(connect: Connect) -> None:
    broker, other = await connect(), await connect()
    for at in range(100):
        await broker.publish(command_subject(0), b"%d" % at)
    await broker.close()
    consumer = await other.consume(queue_stream(0), after=None)
    assert [m.data for m in await take(consumer, 100)] == [b"%d" % at for at in range(100)]


# --- what a simulation must not make nicer than it is ---


async def test_an_append_is_accepted_if_its_expected_sequence_matches_again(
    connect: Connect,
) -> None:
    """This may be a deposed writer's second frame, after one append of its successor."""
    old, new = await connect(), await connect()
    await append(new, b"new", 0)
    first, second = [
        await old.append(JOURNAL_SUBJECT, b"old%d" % at, expected_last_sequence=at)
        for at in range(2)
    ]
    with pytest.raises(AppendRejectedError):
        await first
    assert await second == 2
    assert [m.data for m in await read(new, 2)] == [b"new", b"old1"]


async def test_the_same_message_is_stored_as_often_as_it_is_published(connect: Connect) -> None:
    broker = await connect()
    for _ in range(3):
        await broker.publish(command_subject(0), b"again")
    consumer = await broker.consume(queue_stream(0), after=None)
    assert [m.data for m in await take(consumer, 3)] == [b"again"] * 3
