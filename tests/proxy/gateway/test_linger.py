"""Commands linger for a shared frame only while the proxy is busy with queries."""

import asyncio

import pytest

from contracts.messages.queries import AccountQuery
from proxy.gateway.gateway import Gateway
from proxy.gateway.readers import Readers
from tests.proxy.world import WAIT_MS, Services, running, transfer

pytestmark = pytest.mark.virtual_time


async def frame_sizes(world: Services, gateway: Gateway) -> list[int]:
    """Submit three transfers 2 ms apart, and return the sizes of the frames sent within 10 ms."""
    await asyncio.sleep(0.011 - asyncio.get_running_loop().time() % 0.01)
    requests = []
    for number in range(3):
        request = gateway.submit(transfer(f"t{number}"), wait_ms=WAIT_MS)
        requests.append(asyncio.create_task(request))
        await asyncio.sleep(0.002)
    await asyncio.sleep(0.004)
    for each in requests:
        each.cancel()
    return [len(frame.commands) for frame in world.frames()]


@pytest.mark.parametrize(("query_count", "sizes"), [(0, [1, 1, 1]), (7, [1, 1, 1]), (8, [3])])
async def test_commands_share_a_frame_while_many_queries_are_in_progress(
    world: Services, query_count: int, sizes: list[int]
) -> None:
    async with world.gateway() as gateway:
        queries = [
            asyncio.create_task(gateway.query(AccountQuery("a"))) for _ in range(query_count)
        ]
        assert await frame_sizes(world, gateway) == sizes
        for query in queries:
            query.cancel()


async def test_long_polls_do_not_make_an_idle_proxy_busy(world: Services) -> None:
    readers = Readers(world.connect(), "proxy")
    async with running(readers.run()):
        polls = [
            asyncio.create_task(readers.query(0, AccountQuery("a"), long_poll_s=5))
            for _ in range(20)
        ]
        await asyncio.sleep(1)
        assert not readers.is_busy()
        for poll in polls:
            poll.cancel()
        await asyncio.wait(polls)
        queries = [asyncio.create_task(readers.query(0, AccountQuery("a"))) for _ in range(8)]
        await asyncio.sleep(1)
        assert readers.is_busy()
        for query in queries:
            query.cancel()
