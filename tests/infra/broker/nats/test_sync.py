"""Every server must fsync before it acknowledges, also one that starts later."""

import asyncio
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from ewallet.nats.binary import find_nats_server
from infra.broker.nats.monitoring import check_sync_always, watch_health
from infra.broker.port import BrokerError, FatalBrokerError
from tests.infra.broker.nats.single_server import free_address

pytestmark = [pytest.mark.server, pytest.mark.slow]

DEADLINE_S = 60.0


@contextmanager
def server(folder: Path, sync_interval: str, address: str) -> Iterator[str]:
    """Run a nats-server, and yield its monitoring address, which responds once it has started."""
    conf = folder / f"{address}.conf"
    conf.write_text(
        f'listen: "{free_address()}"\nhttp: "{address}"\n'
        f'jetstream {{ store_dir: "{folder}/{address}", sync_interval: {sync_interval} }}\n'
    )
    process = subprocess.Popen([find_nats_server(None), "-c", conf], stderr=subprocess.DEVNULL)
    try:
        yield f"http://{address}"
    finally:
        process.kill()
        process.wait(DEADLINE_S)


async def test_an_unreachable_server_is_checked_when_it_returns(tmp_path: Path) -> None:
    here, away = free_address(), free_address()
    with server(tmp_path, "always", here) as url:
        async with asyncio.timeout(DEADLINE_S):
            while True:
                with suppress(BrokerError):
                    assert await check_sync_always(url) == []
                    break
                await asyncio.sleep(0.05)
        silent = await check_sync_always(f"{url}, http://{away}", replicas=2)
        assert silent == [f"http://{away}"]
        with server(tmp_path, "2m", away):
            with pytest.raises(
                FatalBrokerError, match=f"{away} runs without `sync_interval: always`"
            ):
                await asyncio.wait_for(watch_health(silent[0], {}, {}, silent), DEADLINE_S)
            with pytest.raises(FatalBrokerError, match="runs without"):
                await check_sync_always(f"{url},http://{away}")


async def test_a_server_that_does_not_respond_is_not_trusted() -> None:
    with pytest.raises(BrokerError, match="does not tell"):
        await check_sync_always(f"http://{free_address()}")
    with pytest.raises(FatalBrokerError, match="names 1 servers and EWALLET_REPLICAS is 3"):
        await check_sync_always(f"http://{free_address()}", replicas=3)


async def test_a_server_that_dies_mid_response_counts_as_unreachable() -> None:
    """It is checked again later, and a writer continues with the other servers."""

    async def respond(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n{")
        await writer.drain()
        writer.close()

    dying = await asyncio.start_server(respond, "127.0.0.1", 0)
    async with dying:
        host, port = dying.sockets[0].getsockname()
        with pytest.raises(BrokerError, match="does not tell"):
            await check_sync_always(f"http://{host}:{port}")
