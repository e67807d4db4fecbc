"""Races in consuming a stream, forced deterministically."""

import asyncio
import json
from pathlib import Path

import pytest
from msgspec.structs import replace

from contracts.subjects import (
    LEADER_ELECTED,
    command_subject,
    journal_stream,
    journal_subject,
    queue_stream,
)
from infra.broker.nats.broker import NatsBroker
from infra.broker.nats.limits import ConsumerLimits
from infra.broker.port import BrokerError, NoResponseError
from tests.infra.broker.implementations import over_nats
from tests.support.connections import DEADLINE_S, LONG_TIMEOUTS

pytestmark = [pytest.mark.server, pytest.mark.slow]

COMMANDS = command_subject(0)


async def test_a_new_consumer_of_a_queue_continues_after_the_last_message(tmp_path: Path) -> None:
    async with over_nats(tmp_path) as connect:
        broker = await connect()
        await broker.ensure_streams(1)
        last = None
        for command in (b"one", b"two", b"three"):
            await broker.offer(COMMANDS, command)
            consumer = await broker.consume(queue_stream(0), after=last, may_rewind=True)
            async with asyncio.timeout(DEADLINE_S):
                (last,) = await anext(aiter(consumer))
            assert last.data == command
            await consumer.close()


async def test_a_queue_with_a_new_leader_is_read_from_its_start_if_it_lost_messages(
    tmp_path: Path,
) -> None:
    """Its consumer would wait until the old sequences are reached again."""
    limits = replace(LONG_TIMEOUTS, consumer=ConsumerLimits(silence_s=1_000))
    async with over_nats(tmp_path, limits) as connect:
        broker = await connect()
        assert isinstance(broker, NatsBroker)
        await broker.ensure_streams(1)
        stream = queue_stream(0)
        consumer = await broker.consume(stream, after=None, may_rewind=True)
        for command in (b"lost", b"kept"):
            await broker.offer(COMMANDS, command)
            async with asyncio.timeout(DEADLINE_S):
                async for messages in consumer:
                    assert [(each.sequence, each.data) for each in messages] == [(1, command)]
                    break
            await broker.api(f"STREAM.DELETE.{stream}")
            await broker.restore_queue(stream)
            await broker.publish(f"{LEADER_ELECTED}.{stream}", b"{}")


async def test_a_consumer_whose_creation_was_acknowledged_late_is_used(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The request to a slow server is retried, and it responds that the consumer exists."""
    async with over_nats(tmp_path) as connect:
        broker = await connect()
        assert isinstance(broker, NatsBroker)
        await broker.ensure_streams(1)
        await _append(broker, 0)
        request, errors = broker.request, list[int]()

        async def twice(subject: str, data: bytes, *, timeout_s: float) -> bytes:
            response = await request(subject, data, timeout_s=timeout_s)
            if not subject.startswith("$JS.API.CONSUMER.CREATE."):
                return response
            response = await request(subject, data, timeout_s=timeout_s)
            errors.append(json.loads(response).get("error", {}).get("err_code"))
            return response

        monkeypatch.setattr(broker, "request", twice)
        consumer = await broker.consume(journal_stream(0), after=None)
        async with asyncio.timeout(DEADLINE_S):
            async for messages in consumer:
                assert [message.sequence for message in messages] == [1]
                break
        assert errors == [10148]


async def test_a_consumer_that_is_accepted_but_never_created_is_replaced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Until then it keeps its name: a retry costs busy servers little."""
    async with over_nats(tmp_path) as connect:
        broker = await connect()
        assert isinstance(broker, NatsBroker)
        await broker.ensure_streams(1)
        await _append(broker, 0)
        query_count = lose_consumers(broker, monkeypatch, count=2)
        consumer = await broker.consume(journal_stream(0), after=None)
        async with asyncio.timeout(DEADLINE_S):
            async for messages in consumer:
                assert [message.sequence for message in messages] == [1]
                break
        assert [query_count.count(each) for each in dict.fromkeys(query_count)] == [2, 2, 1]


async def test_consumer_creation_backs_off_and_finally_gives_up(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise overloaded servers would never recover."""
    quick = ConsumerLimits(activity_timeout_s=0.01, activity_timeout_s_max=0.08)
    async with over_nats(tmp_path, replace(LONG_TIMEOUTS, consumer=quick)) as connect:
        broker = await connect()
        assert isinstance(broker, NatsBroker)
        await broker.ensure_streams(1)
        query_count = lose_consumers(broker, monkeypatch, count=100)
        with pytest.raises(NoResponseError, match="EVT_0 can't be consumed"):
            await broker.consume(journal_stream(0), after=None)
        assert len(set(query_count)) == 4


def lose_consumers(broker: NatsBroker, monkeypatch: pytest.MonkeyPatch, *, count: int) -> list[str]:
    """Misdirect the first consumers, and drop the responses to their first requests.

    Return the subjects of all requests for consumers, which grow.
    """
    request, query_count = broker.request, list[str]()

    async def lossy(subject: str, data: bytes, *, timeout_s: float) -> bytes:
        if not subject.startswith("$JS.API.CONSUMER.CREATE."):
            return await request(subject, data, timeout_s=timeout_s)
        is_first = subject not in query_count
        query_count.append(subject)
        if len(set(query_count)) > count:
            return await request(subject, data, timeout_s=timeout_s)
        body = json.loads(data)
        body["config"]["deliver_subject"] += "_elsewhere"
        response = await request(subject, json.dumps(body).encode(), timeout_s=timeout_s)
        if is_first:
            raise NoResponseError(subject) from TimeoutError()
        return response

    monkeypatch.setattr(broker, "request", lossy)
    return query_count


async def test_closing_does_not_wait_for_the_server(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """No server responds during an election. The consumer is deleted afterwards."""
    async with over_nats(tmp_path) as connect:
        broker, other = await connect(), await connect()
        assert isinstance(broker, NatsBroker)
        assert isinstance(other, NatsBroker)
        await broker.ensure_streams(1)
        await _append(broker, 0)
        ended = asyncio.Event()
        await other.subscribe("$JS.EVENT.ADVISORY.CONSUMER.DELETED.>", lambda _: ended.set())
        await other.last_sequence(journal_stream(0))
        request = broker.request

        async def unanswered(subject: str, data: bytes, *, timeout_s: float) -> bytes:
            if "CONSUMER.DELETE" in subject:
                await asyncio.Event().wait()
            return await request(subject, data, timeout_s=timeout_s)

        monkeypatch.setattr(broker, "request", unanswered)
        consumer = await broker.consume(journal_stream(0), after=None)
        async with asyncio.timeout(DEADLINE_S):
            await consumer.close()
            await ended.wait()


async def test_a_consumer_that_cannot_start_leaves_no_subscription(tmp_path: Path) -> None:
    """A subscription would keep a consumer alive that is made too late."""
    async with over_nats(tmp_path) as connect:
        broker = await connect()
        assert isinstance(broker, NatsBroker)
        await broker.ensure_streams(1)
        await (await broker.consume(journal_stream(0), after=None)).close()
        subscribed = set(broker._client._subs)  # noqa: SLF001  # no public accessor
        with pytest.raises(BrokerError):
            await broker.consume(journal_stream(1), after=None)
        assert set(broker._client._subs) == subscribed  # noqa: SLF001  # likewise


async def _append(broker: NatsBroker, last: int) -> None:
    await (await broker.append(journal_subject(0), b"frame", expected_last_sequence=last))
