"""Conformance of every broker implementation: messages and requests."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

import pytest

from infra.broker.port import (
    Broker,
    NoResponseError,
)
from infra.fail_stop import EXIT
from tests.infra.broker.implementations import Connect
from tests.infra.broker.sample_journal import JOURNAL
from tests.support.connections import DEADLINE_S


async def test_every_subscriber_gets_every_message_in_order(connect: Connect) -> None:
    sender, received, complete = await connect(), dict[int, list[bytes]](), asyncio.Event()
    sent = [b"%d" % number for number in range(100)]

    def note(number: int, data: bytes) -> None:
        received[number].append(data)
        if all(len(messages) == len(sent) for messages in received.values()):
            complete.set()

    for number in range(2):
        received[number] = []
        subscriber = await connect()
        await subscriber.subscribe("wallet.res.p", lambda data, n=number: note(n, data))  # type: ignore[misc] # the default binds it
        await subscriber.last_sequence(JOURNAL)
    for data in sent:
        await sender.publish("wallet.res.p", data)
    await complete.wait()
    assert received == {0: sent, 1: sent}


async def test_a_message_goes_to_one_member_of_a_queue_group(connect: Connect) -> None:
    sender, received = await connect(), asyncio.Queue[tuple[str, bytes]]()
    sent = [b"%d" % number for number in range(40)]

    def note(name: str, data: bytes) -> None:
        received.put_nowait((name, data))

    for name in ("a", "b"):
        member = await connect()
        await member.subscribe("wallet.qry.0", partial(note, name), queue="readers")
        await member.last_sequence(JOURNAL)
    taken = []
    for data in sent:
        await sender.publish("wallet.qry.0", data)
        taken.append(await received.get())
    assert [data for _, data in taken] == sent
    assert {name for name, _ in taken} == {"a", "b"}


async def test_an_ended_subscription_delivers_no_messages(connect: Connect) -> None:
    sender, subscriber, received = await connect(), await connect(), dict[str, list[bytes]]()
    begun, complete = asyncio.Event(), asyncio.Event()

    def note(name: str, data: bytes) -> None:
        received.setdefault(name, []).append(data)
        if len(received) == 2:
            begun.set()
        if received.get("kept") == [b"1", b"2"] and len(received.get("later", ())) == 1:
            complete.set()

    ended = await subscriber.subscribe("wallet.res.p", lambda data: note("ended", data))
    await subscriber.subscribe("wallet.res.p", lambda data: note("kept", data))
    await subscriber.last_sequence(JOURNAL)
    await sender.publish("wallet.res.p", b"1")
    await begun.wait()
    await ended.end()
    await ended.end()  # once more changes nothing
    await subscriber.subscribe("wallet.res.p", lambda data: note("later", data))
    await subscriber.last_sequence(JOURNAL)
    await sender.publish("wallet.res.p", b"2")
    await complete.wait()
    assert received == {"ended": [b"1"], "kept": [b"1", b"2"], "later": [b"2"]}


async def test_an_error_in_a_subscribers_handler_aborts_its_service(connect: Connect) -> None:
    exits = asyncio.Queue[Exception]()
    EXIT.set(exits.put_nowait)
    sender, subscriber = await connect(), await connect()

    def crash(data: bytes) -> None:
        raise ValueError(data)

    await subscriber.subscribe("wallet.res.p", crash)
    await subscriber.last_sequence(JOURNAL)
    await sender.publish("wallet.res.p", b"1")
    async with asyncio.timeout(DEADLINE_S):
        assert repr(await exits.get()) == "ValueError(b'1')"


async def test_a_request_gets_its_response(connect: Connect) -> None:
    server, client = await connect(), await connect()
    await _serve(server, "wallet.qry.0", _echo(b"echo "))
    responses = await asyncio.gather(
        *(client.request("wallet.qry.0", b"%d" % at, timeout_s=DEADLINE_S) for at in range(50))
    )
    assert responses == [b"echo %d" % at for at in range(50)]


async def test_a_request_without_a_response_raises(connect: Connect) -> None:
    """The request has no subscriber, or its handler is too slow or fails."""
    server, client = await connect(), await connect()
    with pytest.raises(NoResponseError):
        await client.request("wallet.qry.0", b"", timeout_s=0.2)

    async def take_too_long(_data: bytes) -> bytes:
        await asyncio.Event().wait()
        return b""

    async def fail(_data: bytes) -> bytes:
        raise ValueError("not today")

    await _serve(server, "wallet.qry.1", take_too_long)
    await _serve(server, "wallet.qry.2", fail)
    for subject in ("wallet.qry.1", "wallet.qry.2"):
        with pytest.raises(NoResponseError):
            await client.request(subject, b"", timeout_s=0.2)


async def test_requests_are_served_concurrently(connect: Connect) -> None:
    server, client, release = await connect(), await connect(), asyncio.Event()

    async def respond(data: bytes) -> bytes:
        if data == b"slow":
            await release.wait()
        return data

    await _serve(server, "wallet.qry.0", respond)
    slow = asyncio.create_task(client.request("wallet.qry.0", b"slow", timeout_s=DEADLINE_S))
    assert await client.request("wallet.qry.0", b"quick", timeout_s=DEADLINE_S) == b"quick"
    assert not slow.done()
    release.set()
    assert await slow == b"slow"


async def test_a_request_goes_to_one_member_of_a_queue_group(connect: Connect) -> None:
    client, taken = await connect(), list[str]()

    def member(name: str) -> Callable[[bytes], Awaitable[bytes]]:
        async def respond(_data: bytes) -> bytes:
            taken.append(name)
            return name.encode()

        return respond

    for name in ("a", "b"):
        await _serve(await connect(), "wallet.qry.0", member(name), queue="readers")
    for _ in range(40):
        response = await client.request("wallet.qry.0", b"", timeout_s=DEADLINE_S)
        assert response.decode() == taken[-1]
    assert len(taken) == 40
    assert set(taken) == {"a", "b"}


async def test_an_ended_service_gets_no_requests(connect: Connect) -> None:
    """Other members of its group get them. It still responds to earlier requests."""
    client, leaving = await connect(), await connect()
    was_requested, may_respond = asyncio.Event(), asyncio.Event()

    async def respond_late(_data: bytes) -> bytes:
        was_requested.set()
        await may_respond.wait()
        return b"late"

    serving = await leaving.serve("wallet.qry.0", respond_late, queue="readers")
    await leaving.last_sequence(JOURNAL)
    before = asyncio.create_task(client.request("wallet.qry.0", b"", timeout_s=DEADLINE_S))
    await was_requested.wait()
    await serving.end()
    await leaving.last_sequence(JOURNAL)
    await _serve(await connect(), "wallet.qry.0", _echo(b"stays "), queue="readers")
    for _ in range(40):
        assert await client.request("wallet.qry.0", b"", timeout_s=DEADLINE_S) == b"stays "
    may_respond.set()
    assert await before == b"late"


async def test_a_request_to_several_services_gets_the_first_response(
    connect: Connect,
) -> None:
    """One handler returns None, one fails, and the others respond late."""
    client, may_respond = await connect(), asyncio.Event()

    async def pass_on(_data: bytes) -> None:
        return None

    async def fail(_data: bytes) -> bytes:
        raise ValueError("not today")

    async def respond_late(_data: bytes) -> bytes:
        await may_respond.wait()
        return b"late"

    for handler in (pass_on, fail, respond_late, _echo(b"first "), respond_late):
        await _serve(await connect(), "wallet.qry.0.all", handler)
    await _serve(await connect(), "wallet.qry.0", _echo(b"later "))
    response = await client.request("wallet.qry.0.all", b"one", timeout_s=DEADLINE_S)
    assert response == b"first one"
    may_respond.set()
    assert await client.request("wallet.qry.0", b"two", timeout_s=DEADLINE_S) == b"later two"


async def test_a_request_to_all_gets_all_responses(connect: Connect) -> None:
    client = await connect()
    for name in (b"a", b"b", b"c"):
        await _serve(await connect(), "wallet.status.reader", _echo(name))
    responses: list[bytes] = []
    while len(responses) < 3:  # a slow machine may respond later
        responses = await client.request_all("wallet.status.reader", b"", timeout_s=0.5)
    assert sorted(responses) == [b"a", b"b", b"c"]
    assert await client.request_all("wallet.status.writer", b"", timeout_s=0.2) == []


async def _serve(
    broker: Broker,
    subject: str,
    handler: Callable[[bytes], Awaitable[bytes | None]],
    queue: str = "",
) -> None:
    """Serve a subject, and return when requests arrive there."""
    await broker.serve(subject, handler, queue=queue)
    await broker.last_sequence(JOURNAL)


def _echo(prefix: bytes) -> Callable[[bytes], Awaitable[bytes]]:
    async def respond(data: bytes) -> bytes:
        return prefix + data

    return respond
