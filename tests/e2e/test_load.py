"""The cluster's clients don't block each other. No cluster is started."""

import asyncio

import pytest
from aiohttp import web

from tests.e2e.clients.load import CLIENTS, connected

pytestmark = pytest.mark.server


async def test_however_many_requests_are_held_the_next_one_is_sent() -> None:
    """Otherwise requests would wait for a connection until their time is up."""
    count = 10 * CLIENTS
    all_have_come = asyncio.Barrier(count)

    async def hold(_: web.BaseRequest) -> web.Response:
        await all_have_come.wait()
        return web.Response()

    runner = web.ServerRunner(web.Server(hold))
    await runner.setup()
    site = web.TCPSite(runner, "127.0.0.1", 0)
    await site.start()
    host, port = runner.addresses[0][:2]

    async def fetch() -> int:
        async with session.get(f"http://{host}:{port}") as response:
            return response.status

    async with connected() as session:
        assert await asyncio.gather(*(fetch() for _ in range(count))) == [200] * count
    await runner.cleanup()
