"""A new cluster can be made from a backup alone, here from that of a split.

The test has no `faults` mark, so it runs after the tests that expect four partitions.
"""

from pathlib import Path

import aiohttp
import pytest

from contracts.slot_map import SlotMap
from tests.e2e.clients.audit import check
from tests.e2e.clients.load import PacedBank, connected, loaded
from tests.e2e.cluster import Cluster

pytestmark = [pytest.mark.e2e, pytest.mark.server]


async def test_a_cluster_restored_from_a_split_backup_has_every_acknowledged_outcome(
    cluster: Cluster, session: aiohttp.ClientSession, books: PacedBank, tmp_path: Path
) -> None:
    file = tmp_path / "busy.backup"
    async with loaded(books, session) as load:
        await load.settle()
        cluster.backup(file)
    cluster.run_in("writer-1", "ewallet", "keys", "create", "survivor", "--scope", "read")
    cluster.let_an_upgrade_wait()
    running = cluster.containers()
    cluster.restore(file, "--check")
    assert cluster.containers() == running, "a command that only reads touches no service"
    slots = SlotMap(2 * cluster.partition_count, (cluster.partition_count,))
    cluster.split(slots.partition_count, tmp_path / "split.backup")
    books.follow_split(slots)
    assert "survivor" in cluster.run_in("writer-1", "ewallet", "keys", "list")
    async with connected() as clients:
        await check(clients, books)
        async with loaded(books, clients) as load:
            await load.settle()
        await check(clients, books)
    cluster.verify()
