"""Conformance of every broker implementation: consuming a stream."""

import asyncio

import pytest

from infra.broker.port import (
    FatalBrokerError,
    NotedMessage,
    StoredMessage,
)
from tests.infra.broker.implementations import Connect
from tests.infra.broker.sample_journal import JOURNAL, JOURNAL_SUBJECT, append, read, take


async def test_a_consumer_yields_old_and_new_messages(connect: Connect) -> None:
    broker, other = await connect(), await connect()
    await append(broker, b"a", 0)
    await append(broker, b"b", 1)
    consumer = await broker.consume(JOURNAL, after=None)
    assert [m.data for m in await take(consumer, 2)] == [b"a", b"b"]
    taking = asyncio.create_task(take(consumer, 2))
    await append(other, b"c", 2)
    await append(other, b"d", 3)
    messages = await taking
    assert [(m.sequence, m.data) for m in messages] == [(3, b"c"), (4, b"d")]
    assert consumer.backlog == 0


async def test_a_message_is_the_same_however_it_is_read(connect: Connect) -> None:
    """Sequence and timestamp identify it, so both must be equal to the nanosecond."""
    broker = await connect()
    for at in range(20):
        await append(broker, b"x", at)
    for message in await read(broker, 20):
        assert message == await broker.stored_message(JOURNAL, message.sequence)


async def test_a_consumer_gets_the_note_of_an_append(connect: Connect) -> None:
    broker = await connect()
    await (await broker.append(JOURNAL_SUBJECT, b"a", expected_last_sequence=0, note="12+3"))
    (message,) = await read(broker, 1)
    assert isinstance(message, NotedMessage)
    assert (message.data, message.note) == (b"a", "12+3")


async def test_a_consumer_can_start_after_a_message(connect: Connect) -> None:
    broker = await connect()
    for at in range(5):
        await append(broker, b"%d" % at, at)
    third = await broker.stored_message(JOURNAL, 3)
    consumer = await broker.consume(JOURNAL, after=third)
    assert [m.sequence for m in await take(consumer, 2)] == [4, 5]


@pytest.mark.parametrize("sequence", [2, 9])
async def test_a_rewound_stream_is_noticed(connect: Connect, sequence: int) -> None:
    """The stream has another message at the sequence of `after`, or none."""
    broker = await connect()
    for at in range(3):
        await append(broker, b"%d" % at, at)
    lost = StoredMessage(sequence, 1_600_000_000_000_000_000, JOURNAL_SUBJECT, b"lost")
    consumer = await broker.consume(JOURNAL, after=lost, may_rewind=True)
    assert [m.sequence for m in await take(consumer, 3)] == [1, 2, 3]
    with pytest.raises(FatalBrokerError):
        await take(await broker.consume(JOURNAL, after=lost), 1)


async def test_closing_a_consumer_ends_its_iteration(connect: Connect) -> None:
    broker = await connect()
    consumer = await broker.consume(JOURNAL, after=None)
    taking = asyncio.create_task(take(consumer, 1))
    await broker.last_sequence(JOURNAL)
    await consumer.close()
    assert await taking == []


async def test_an_interrupted_iteration_resumes_where_it_stopped(connect: Connect) -> None:
    broker = await connect()
    consumer = await broker.consume(JOURNAL, after=None)
    for at in range(200):
        await append(broker, b"x", at)
    while consumer.backlog < 200:  # noqa: ASYNC110  # no event to await
        await asyncio.sleep(0.001)
    first = await take(consumer, 1)
    assert consumer.backlog == 200 - len(first)
    rest = await take(consumer, 200 - len(first))
    assert [m.sequence for m in first + rest] == list(range(1, 201))


@pytest.mark.slow
async def test_a_long_stream_is_consumed_without_a_gap(connect: Connect) -> None:
    broker = await connect()
    responses = [
        await broker.append(JOURNAL_SUBJECT, bytes(200), expected_last_sequence=at)
        for at in range(6_000)
    ]
    await asyncio.gather(*responses)
    messages = await read(broker, 6_000)
    assert [m.sequence for m in messages] == list(range(1, 6_001))


async def test_a_consumed_message_can_be_read_by_its_sequence(connect: Connect) -> None:
    """So a journal message is stored before it is delivered."""
    broker, reader = await connect(), await connect()
    consumer = await reader.consume(JOURNAL, after=None)
    for at in range(5):
        await broker.append(JOURNAL_SUBJECT, b"%d" % at, expected_last_sequence=at)
    for message in await take(consumer, 5):
        assert await reader.stored_message(JOURNAL, message.sequence) == message
