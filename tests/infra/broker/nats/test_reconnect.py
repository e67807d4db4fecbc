"""A connection that loses its server finds another one."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from contracts.subjects import queue_stream
from infra.broker.nats import broker as nats_broker
from infra.broker.nats.broker import NatsBroker
from infra.broker.port import BrokerError
from tests.client.relay import Relay, run_relay
from tests.connections import DEADLINE_S, connected
from tests.infra.broker.implementations import over_nats

pytestmark = pytest.mark.server

LOSSES = 8
CONNECTIONS = 20
"""A coin would have to fall on the same side so often."""
RETRY_S = 0.01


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
    async with lines(tmp_path, 2) as relays, connected(urls(relays)):
        used, spare = sorted(relays, key=lambda each: -each.accepted)
        for _ in range(LOSSES):
            await lose(used, spare)
            used, spare = spare, used


async def test_connections_are_spread_over_the_servers(tmp_path: Path) -> None:
    async with lines(tmp_path, 2) as relays:
        for _ in range(CONNECTIONS):
            async with connected(urls(relays)):
                pass
        assert all(each.accepted for each in relays)


async def test_a_closed_connection_is_not_logged_as_lost(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Otherwise that is the last line in the log of each process that was stopped."""
    async with lines(tmp_path, 1) as relays, connected(urls(relays)):
        pass
    assert "is lost" not in caplog.text


async def test_identical_connection_errors_are_logged_once(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """There are ten in a second."""
    monkeypatch.setattr(nats_broker, "_CONNECT_TIMEOUT_S", 1.0)
    with pytest.raises(BrokerError, match="Start the wallet or its NATS servers"):
        await NatsBroker.connect("nats://127.0.0.1:1", name="test", role="writer")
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
    async with lines(tmp_path, 1) as (relay,), connected(urls([relay])) as broker:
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
