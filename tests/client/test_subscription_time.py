"""How long a subscription waits for a silent wallet, against a scripted server."""

from __future__ import annotations

import asyncio

import pytest

from ewallet_client import AsyncSubscription, AsyncWalletClient, UnavailableError
from ewallet_client._transport import ReconnectPolicy
from ewallet_client.types import AccountUpdate
from tests.client.reconnects import watching_with
from tests.client.scripted_server import DEADLINE_S, Server, Socket, watch

pytestmark = pytest.mark.server


async def test_a_subscription_gives_up_on_a_wallet_that_lost_its_newest_changes(
    server: Server,
) -> None:
    """A wallet that was restored from a backup never reaches the old sequence."""

    async def back(socket: Socket) -> None:
        await socket.receive_request()
        await socket.reject("sequence_not_reached")
        await socket.stay()

    async def leave(socket: Socket) -> None:
        await socket.receive_request()
        await socket.state(5)

    server.script = [leave, back]
    async with (
        AsyncWalletClient(server.url, timeout_s=1.0) as client,
        watch(server, client) as live,
    ):
        await anext(live)
        with pytest.raises(UnavailableError, match="sequence_not_reached"):
            await anext(live)


async def test_a_subscription_gives_up_on_a_wallet_that_connects_but_sends_nothing(
    server: Server,
) -> None:
    async def leave(socket: Socket) -> None:
        await socket.receive_request()

    server.script = [leave]
    async with (
        AsyncWalletClient(server.url, timeout_s=1.0) as client,
        watch(server, client) as live,
    ):
        with pytest.raises(UnavailableError, match="closed the connection"):
            await anext(live)
    assert server.connections > 1


async def test_iterating_again_later_gets_the_full_timeout(server: Server) -> None:
    """The iteration had stopped between two attempts."""
    timeout_s = 1.0
    is_lost, is_later = asyncio.Event(), asyncio.Event()

    async def leave(socket: Socket) -> None:
        await socket.receive_request()
        await socket.state(1)

    async def go_on(socket: Socket) -> None:
        await socket.receive_request()
        await socket.change(2, "1.00")
        await socket.stay()

    server.script = [leave, go_on]
    async with (
        asyncio.timeout(DEADLINE_S),
        AsyncWalletClient(server.url, timeout_s=timeout_s) as client,
        client.subscribe("ann", on_loss=lambda _: is_lost.set()) as live,
    ):
        await anext(live)
        waiting = asyncio.create_task(take_one(live))
        await is_lost.wait()
        waiting.cancel()
        with pytest.raises(asyncio.CancelledError):
            await waiting
        asyncio.get_running_loop().call_later(timeout_s, is_later.set)
        await is_later.wait()
        assert (await anext(live))["sequence"] == 2


async def take_one(live: AsyncSubscription) -> AccountUpdate:
    return await anext(live)


async def test_pings_keep_a_quiet_connection(server: Server) -> None:
    """It is quiet for longer than the limit for silence."""
    policy = ReconnectPolicy(silence_s=2.0)
    clock = asyncio.get_running_loop().time

    async def handler(socket: Socket) -> None:
        await socket.receive_request()
        await socket.state(1)
        end_s = clock() + 2.5
        while clock() < end_s:
            await socket.websocket.ping()
            with pytest.raises(TimeoutError):  # aiohttp consumes the response
                await socket.websocket.receive(0.1)
        await socket.change(2, "1.00")
        await socket.stay()

    server.script = [handler]
    async with watching_with(policy, server.url, "ann", on_loss=server.losses.append) as live:
        assert [(await anext(live))["sequence"] for _ in range(2)] == [1, 2]
    assert server.losses == []
