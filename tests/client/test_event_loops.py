"""One asyncio client serves many event loops, as it must in Django's async views."""

import asyncio
import gc
import weakref

import pytest

from ewallet_client import AsyncWalletClient
from tests.client.scripted_server import DEADLINE_S, Server, Socket
from tests.proxy.conftest import run_wallet

pytestmark = pytest.mark.server


async def test_loops_share_a_client_and_leave_nothing_behind() -> None:
    """A connection or pool that stayed open would fail the test with a ResourceWarning."""
    loops = weakref.WeakSet[asyncio.AbstractEventLoop]()
    async with run_wallet() as served, AsyncWalletClient(served.url) as client:
        await served.open("issuer", overdraft="10.00")
        await served.open("ann")

        async def view(number: int) -> None:
            loops.add(asyncio.get_running_loop())
            await client.transfer("issuer", "ann", "1.00", "USD", f"t{number}")

        for number in range(2):
            await asyncio.to_thread(asyncio.run, view(number))
        await asyncio.gather(*(asyncio.to_thread(asyncio.run, view(n)) for n in range(2, 6)))
        assert (await client.account("ann"))["balance"] == "6.00"
        gc.collect()
        assert not loops


async def test_closing_on_one_loop_closes_the_connections_of_another(
    server: Server, client: AsyncWalletClient
) -> None:
    disconnected = asyncio.Event()

    async def serve(socket: Socket) -> None:
        await socket.receive_request()
        await socket.state(1)
        try:
            await socket.stay()
        finally:
            disconnected.set()

    server.script = [serve]
    async with asyncio.timeout(DEADLINE_S), client.subscribe("ann") as live:
        await live.receive()
        await asyncio.to_thread(asyncio.run, client.close())
        await disconnected.wait()
