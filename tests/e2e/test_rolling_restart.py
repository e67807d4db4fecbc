"""Containers are replaced by new ones, as docs/operate/backup-and-upgrade.md says."""

import asyncio
from typing import Final

import aiohttp
import pytest

from tests.e2e.clients.audit import check
from tests.e2e.clients.load import LATENCY, STOPPED, UNREACHABLE, PacedBank, loaded
from tests.e2e.cluster import Cluster

pytestmark = [pytest.mark.e2e, pytest.mark.server, pytest.mark.faults]

REPLACED: Final = {
    "nats-1": LATENCY,
    "reader-1": LATENCY,
    "writer-1": LATENCY,
    "proxy-1": STOPPED,
    "entry": UNREACHABLE,
}
"""The errors that clients may see when one of these is replaced."""
HANG_S: Final = 600.0
"""Hang guard."""


async def test_a_rolling_restart_costs_only_latency_until_the_proxies_and_leaves_nothing_to_do(
    cluster: Cluster, session: aiohttp.ClientSession, books: PacedBank
) -> None:
    before = cluster.containers()
    async with asyncio.timeout(HANG_S), loaded(books, session) as load:
        for service, expected in REPLACED.items():
            cost = books.count(f"{service} replaced")
            await asyncio.to_thread(cluster.replace, service)
            await load.settle()
            assert cost.seen <= expected, service
    await check(session, books)
    assert len(before - cluster.containers()) == len(REPLACED)
    assert cluster.left_to_do() == []
