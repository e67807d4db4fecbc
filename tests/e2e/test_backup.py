"""A new cluster can be made from a backup alone."""

from pathlib import Path

import aiohttp
import pytest

from tests.e2e.clients.audit import check
from tests.e2e.clients.load import PacedBank, connected, loaded
from tests.e2e.cluster import NATS, Cluster

pytestmark = [pytest.mark.e2e, pytest.mark.server, pytest.mark.faults]


async def test_a_cluster_restored_from_a_backup_has_every_acknowledged_outcome(
    cluster: Cluster, session: aiohttp.ClientSession, books: PacedBank, tmp_path: Path
) -> None:
    async with loaded(books, session) as load:
        await load.settle()
        cluster.backup(tmp_path / "busy.backup")
    file = tmp_path / "quiet.backup"
    cluster.backup(file)
    cluster.let_an_upgrade_wait()
    running = cluster.containers()
    cluster.restore(file, "--check")
    assert cluster.containers() == running, "a command that only reads touches no service"
    cluster.down(forget=True)
    cluster.up(*NATS)
    cluster.restore(file)
    cluster.up()
    async with connected() as clients:
        await check(clients, books)
        async with loaded(books, clients) as load:
            await load.settle()
        await check(clients, books)
