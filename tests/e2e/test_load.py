"""The cluster's clients run independently and recognise every outcome. No cluster is started."""

import asyncio

import pytest
from aiohttp import web

from proxy.problems import ALL_KINDS
from tests.e2e.clients.load import CLIENTS, UNDONE, connected
from tests.system.bank import OUTCOME_STATUSES

pytestmark = [pytest.mark.server, pytest.mark.slow]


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


@pytest.mark.parametrize("code", sorted(UNDONE))
def test_a_rejection_that_a_fault_causes_counts_as_an_outcome(code: str) -> None:
    """Otherwise a client would retry the transfer until the test times out."""
    (status,) = {kind.status for kind in ALL_KINDS if kind.code == code}
    assert status in OUTCOME_STATUSES
