"""A NATS server that is down or can store nothing is named until it works again."""

import asyncio
import socket
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest

from contracts.messages.status import NatsServer
from infra.broker.nats import monitoring
from infra.broker.nats.monitoring import watch_health
from tests.support.connections import DEADLINE_S, connected
from tests.support.single_server import single_server
from tests.support.written_journal import FRAMES, write_journal

pytestmark = [pytest.mark.server, pytest.mark.slow]


async def until(holds: Callable[[], bool]) -> None:
    async with asyncio.timeout(DEADLINE_S):
        while not holds():  # noqa: ASYNC110  # no event to await
            await asyncio.sleep(0.01)


async def test_an_unresponsive_server_is_reported_until_it_recovers(tmp_path: Path) -> None:
    with single_server(tmp_path / "store") as (_, url):
        problems = {url: "It was away."}
        watching = asyncio.create_task(watch_health(url, problems, {}, interval_s=0.01))
        await until(lambda: not problems)
    await until(lambda: "is not responding" in problems.get(url, ""))
    watching.cancel()
    await asyncio.gather(watching, return_exceptions=True)


async def test_a_server_with_jetstream_disabled_is_reported_with_its_error() -> None:
    """This happens after its disk was full."""
    said = b'{"status":"unavailable","error":"JetStream has been disabled"}'

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        head = f"HTTP/1.1 503 Service Unavailable\r\nContent-Length: {len(said)}\r\n\r\n"
        writer.write(head.encode() + said)
        await writer.drain()
        writer.close()

    listening = await asyncio.start_server(respond, "127.0.0.1", 0, family=socket.AF_INET)
    async with listening:
        url = f"http://127.0.0.1:{listening.sockets[0].getsockname()[1]}"
        problems: dict[str, str] = {}
        servers: dict[str, NatsServer] = {}
        watching = asyncio.create_task(watch_health(url, problems, servers, interval_s=DEADLINE_S))
        # Await the whole check. A connection that arrives as the test ends would never be closed.
        await until(lambda: bool(servers))
        watching.cancel()
        await asyncio.gather(watching, return_exceptions=True)
    assert "JetStream has been disabled" in problems[url]


async def test_a_server_that_lost_messages_is_unhealthy_and_counted_once(
    tmp_path: Path, new_faults: Callable[[], Counter[str]]
) -> None:
    store, servers = tmp_path / "store", dict[str, NatsServer]()
    await asyncio.to_thread(
        write_journal, store, 0, FRAMES, settings={"deny_delete": False}, delete=2
    )
    with single_server(store) as (url, monitor_url):
        async with connected(url):
            watching = asyncio.create_task(watch_health(monitor_url, {}, servers, interval_s=0.01))
            for _ in range(3):
                servers.clear()
                await until(lambda: any(each.disk for each in servers.values()))
            watching.cancel()
            await asyncio.gather(watching, return_exceptions=True)
    assert not servers[monitor_url.removeprefix("http://")].is_healthy
    assert new_faults() == {"lost_messages": 1}


def test_the_slowest_route_to_each_peer_is_reported() -> None:
    measured = [("a", "1.5ms"), ("a", "250µs"), ("b", "1m2.5s"), ("c", "0s")]
    routez = {"routes": [{"remote_name": peer, "rtt": rtt} for peer, rtt in measured]}
    assert monitoring.slowest_round_trips_us(routez) == {"a": 1_500, "b": 62_500_000, "c": 0}
