"""A connection that loses its server finds another one."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest
from msgspec.structs import replace

from contracts.subjects import journal_stream, queue_stream
from ewallet.cli.operator import connection as command
from infra.broker.nats.broker import NatsBroker
from infra.broker.nats.limits import ConnectionLimits
from infra.broker.port import BrokerError, NoResponseError
from tests.client.relay import Relay, run_relay
from tests.infra.broker.implementations import over_nats
from tests.support.connections import (
    DEADLINE_S,
    LONG_TIMEOUTS,
    connected,
    connected_with_long_timeouts,
)

pytestmark = [pytest.mark.server, pytest.mark.slow]

LOSSES = 8
CONNECTIONS = 20
"""A coin would have to fall on the same side so often."""
RETRY_S = 0.01
ITERATIONS = 60
"""More iterations of the event loop than a reconnect takes."""
NO_BACKOFF = replace(LONG_TIMEOUTS, reconnect_pause_s=0)
"""Makes the progress of a reconnect depend on loop iterations rather than time."""


@asynccontextmanager
async def lines(folder: Path, count: int) -> AsyncIterator[list[Relay]]:
    """Two relays to one server with a wallet's streams, as if there were two servers."""
    async with over_nats(folder) as connect:
        direct = await connect()
        assert isinstance(direct, NatsBroker)
        await direct.ensure_streams(1)
        address = direct._client.connected_url  # noqa: SLF001  # no public accessor
        assert address is not None
        async with AsyncExitStack() as stack:
            yield [
                await stack.enter_async_context(run_relay(f"http://{address.netloc}"))
                for _ in range(count)
            ]


def urls(relays: list[Relay]) -> str:
    return ",".join(each.url.replace("http", "nats") for each in relays)


async def test_after_a_loss_another_server_is_tried_first(tmp_path: Path) -> None:
    """A paused server does not respond, and each attempt takes seconds."""
    async with (
        lines(tmp_path, 2) as relays,
        connected_with_long_timeouts(urls(relays), distance=None),
    ):
        used, spare = sorted(relays, key=lambda each: -each.accepted)
        for _ in range(LOSSES):
            await lose(used, spare)
            used, spare = spare, used


async def test_connections_are_spread_over_the_servers(tmp_path: Path) -> None:
    async with lines(tmp_path, 2) as relays:
        for _ in range(CONNECTIONS):
            async with connected_with_long_timeouts(urls(relays)):
                pass
        assert all(each.accepted for each in relays)


async def test_a_closed_connection_is_not_logged_as_lost(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Otherwise that is the last line in the log of each process that was stopped."""
    async with lines(tmp_path, 1) as relays, connected_with_long_timeouts(urls(relays)):
        pass
    assert "is lost" not in caplog.text


async def test_identical_connection_errors_are_logged_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """There are ten in a second."""
    limits = ConnectionLimits(connect_timeout_s=1.0)
    with pytest.raises(BrokerError, match="Start the wallet or its NATS servers"):
        await NatsBroker.connect("nats://127.0.0.1:1", name="test", role="writer", limits=limits)
    assert caplog.text.count("ConnectionRefusedError") == 1


async def lose(used: Relay, spare: Relay) -> None:
    """Cut the relay in use, and keep it silent until the other one is used."""
    tried, taken = used.accepted, spare.accepted
    used.is_silent = True
    used.cut()
    async with asyncio.timeout(DEADLINE_S):
        while spare.accepted == taken:  # noqa: ASYNC110  # no event to await
            await asyncio.sleep(RETRY_S)
    assert used.accepted == tried
    used.is_silent = False


async def test_a_consumer_closed_while_disconnected_stays_closed(tmp_path: Path) -> None:
    """Otherwise its consumer would live as long as the connection."""
    async with (
        lines(tmp_path, 1) as (relay,),
        connected_with_long_timeouts(urls([relay])) as broker,
    ):
        subscribed = broker._client._subs  # noqa: SLF001  # the server reports only counts
        kept = await broker.consume(queue_stream(0), after=None, may_rewind=True)
        before = len(subscribed)
        closed = await broker.consume(queue_stream(0), after=None, may_rewind=True)
        relay.is_silent = True
        relay.cut()
        async with asyncio.timeout(DEADLINE_S):
            while broker._client.is_connected:  # noqa: ASYNC110, SLF001  # no event to await
                await asyncio.sleep(RETRY_S)
            await closed.close()
            assert len(subscribed) == before
            relay.is_silent = False
            await broker.connected()
        await kept.close()


async def cut_and_advance(relay: Relay, iterations: int) -> None:
    """Cut the connection, and let the client reconnect for some iterations of the event loop."""
    relay.cut()
    for _ in range(iterations):
        await asyncio.sleep(0)


def tasks_of(owner: object) -> list[asyncio.Task[object]]:
    """Return the unfinished tasks that run a method of an object."""
    return [
        task
        for task in asyncio.all_tasks()
        if any(frame.f_locals.get("self") is owner for frame in task.get_stack())
    ]


@pytest.mark.usefixtures("_no_logged_errors")
async def test_closing_at_any_point_of_a_reconnect_leaves_nothing_running(tmp_path: Path) -> None:
    async with lines(tmp_path, 1) as (relay,):
        for iterations in range(ITERATIONS):
            async with connected(urls([relay]), limits=NO_BACKOFF) as broker:
                client = broker._client  # noqa: SLF001  # `broker.close` would flush first
                assert tasks_of(client)
                await cut_and_advance(relay, iterations)
                await client.close()
                await asyncio.sleep(RETRY_S)
                assert not tasks_of(client), f"after {iterations} iterations"
                assert not broker.is_connected


@pytest.mark.usefixtures("_no_logged_errors")
async def test_a_connection_recovers_from_a_loss_at_any_point_of_a_reconnect(
    tmp_path: Path,
) -> None:
    async with (
        lines(tmp_path, 1) as (relay,),
        connected(urls([relay]), limits=NO_BACKOFF, reconnect_timeout_s=DEADLINE_S) as broker,
    ):
        for iterations in range(ITERATIONS):
            await cut_and_advance(relay, iterations)
            await cut_and_advance(relay, ITERATIONS)
            assert await broker.last_sequence(journal_stream(0)) == 0


@pytest.mark.usefixtures("_no_logged_errors")
async def test_a_cancelled_flush_does_not_break_the_connection(tmp_path: Path) -> None:
    async with (
        lines(tmp_path, 1) as (relay,),
        connected_with_long_timeouts(urls([relay])) as broker,
    ):
        flush = asyncio.create_task(broker._client.flush())  # noqa: SLF001  # as in a reconnect
        await asyncio.sleep(0)
        flush.cancel()
        assert await broker.last_sequence(journal_stream(0)) == 0


async def test_a_command_waits_for_a_lost_connection_and_a_service_does_not(tmp_path: Path) -> None:
    async with (
        lines(tmp_path, 1) as (relay,),
        command.connected("test", {"nats_url": urls([relay])}) as command_broker,
        connected_with_long_timeouts(urls([relay])) as service_broker,
    ):
        relay.is_silent = True
        relay.cut()
        async with asyncio.timeout(DEADLINE_S):
            while command_broker.is_connected or service_broker.is_connected:  # noqa: ASYNC110
                await asyncio.sleep(RETRY_S)
        waiting = asyncio.create_task(command_broker.last_sequence(journal_stream(0)))
        publishing = asyncio.create_task(command_broker.publish("a", b""))
        with pytest.raises(NoResponseError, match="not connected"):
            await service_broker.last_sequence(journal_stream(0))
        await asyncio.sleep(RETRY_S)
        relay.is_silent = False
        relay.cut()
        assert await waiting == 0
        await publishing


async def test_a_request_fails_if_the_connection_stays_down(tmp_path: Path) -> None:
    async with (
        lines(tmp_path, 1) as (relay,),
        connected_with_long_timeouts(urls([relay]), reconnect_timeout_s=RETRY_S) as broker,
    ):
        relay.is_silent = True
        relay.cut()
        with pytest.raises(NoResponseError, match="not connected"):
            await broker.last_sequence(journal_stream(0))


async def test_a_stall_of_the_process_does_not_use_up_the_retries_of_a_request(
    tmp_path: Path,
) -> None:
    timeout_s = 8
    async with (
        lines(tmp_path, 1) as (relay,),
        connected_with_long_timeouts(urls([relay]), reconnect_timeout_s=DEADLINE_S) as broker,
    ):
        relay.is_silent = True
        request = asyncio.create_task(broker.api("INFO", timeout_s=timeout_s))
        await asyncio.sleep(RETRY_S)
        relay.cut()
        time.sleep(timeout_s)  # noqa: ASYNC251  # the stall
        relay.is_silent = False
        assert "error" not in await request
