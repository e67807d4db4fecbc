"""A cluster rolls to this release under load, back, and forward again, as the documents say."""

import asyncio
import secrets
from collections.abc import Iterator
from pathlib import Path

import pytest

from contracts.versions import RELEASE
from tests.e2e.clients.audit import check
from tests.e2e.clients.load import (
    CLIENTS,
    LATENCY,
    STOPPED,
    UNREACHABLE,
    Load,
    PacedBank,
    connected,
    loaded,
)
from tests.e2e.cluster import (
    TAG,
    WORKING_TREE,
    Checkout,
    Cluster,
    missing_for_docker,
)
from tests.e2e.faults import RUN_S_MAX
from tests.polling import until
from tests.previous_release import extract_previous_release
from tests.s3.seaweed import new_prefix
from tests.system.bank import open_accounts

pytestmark = [pytest.mark.e2e, pytest.mark.server]


@pytest.fixture
def previous(tmp_path: Path) -> Checkout:
    """Return the previous release, with its own Dockerfile and docker-compose.yml."""
    return Checkout(extract_previous_release(tmp_path), f"{TAG}-previous")


@pytest.fixture
def old_cluster(previous: Checkout) -> Iterator[Cluster]:
    """Build both releases, and start a cluster of the previous one."""
    if lack := missing_for_docker():
        pytest.fail(f"The end-to-end tests run on docker compose, and {lack}.")
    cluster = Cluster(f"ewallet-e2e-{secrets.token_hex(4)}")
    cluster.partition_count = 2
    cluster.files = ("docker-compose.yml", str(Path(__file__).with_name("upgrade.yml")))
    cluster.build()
    cluster.checkout = previous
    cluster.build()
    try:
        cluster.up()
        yield cluster
        cluster.check_no_quarantine()
    finally:
        print(cluster.logs())  # noqa: T201  # pytest shows them only after a failure
        cluster.down(forget=True)


async def replace(
    cluster: Cluster, load: Load, *services: str, errors: frozenset[str] = LATENCY
) -> None:
    """Replace services, by default all, and check that clients see only these errors."""
    cost = load.bank.count(f"{', '.join(services)} replaced by {cluster.checkout.tag}")
    await asyncio.to_thread(cluster.replace, *services)
    await load.settle()
    assert cost.seen <= errors, services


async def run_in(cluster: Cluster, service: str, *command: str) -> str:
    return await asyncio.to_thread(cluster.run_in, service, *command)


async def roll(cluster: Cluster, load: Load, checkout: Checkout) -> None:
    cluster.checkout = checkout
    before = await asyncio.to_thread(cluster.containers)
    await replace(cluster, load, errors=UNREACHABLE | STOPPED)
    assert not before & await asyncio.to_thread(cluster.containers)


async def finalize(cluster: Cluster, load: Load) -> None:
    cost = load.bank.count("finalized")
    await run_in(cluster, "writer-1", "ewallet", "upgrade", "finalize")
    await load.settle()
    assert cost.seen == LATENCY
    status = await run_in(cluster, "writer-1", "ewallet", "upgrade", "status")
    assert status.startswith(f"cluster version {RELEASE}\n")
    assert "No upgrade is under way" in status


async def serve_with_two_servers(cluster: Cluster, load: Load) -> None:
    """Kill one NATS server and restart another, which stops a wallet of 2.0."""
    load.bank.count("nats-1 killed, and nats-2 restarted")
    await asyncio.to_thread(cluster.stop_hard, "nats-1", "nats-2")
    await asyncio.to_thread(cluster.start, "nats-2")
    before = len(load.bank.reported)
    async with asyncio.timeout(RUN_S_MAX):
        await load.bank.reach(before + 10 * CLIENTS)
    await asyncio.to_thread(cluster.start, "nats-1")
    await asyncio.to_thread(cluster.await_ready)


async def replace_readers_with_a_slow_rebuild(cluster: Cluster, load: Load) -> None:
    peer = await run_in(cluster, "reader-2", "hostname")
    before = await asyncio.to_thread(cluster.containers)
    await run_in(cluster, "reader-1", "touch", "/data/hold")
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(replace(cluster, load, "reader-1", "reader-2"))
        await asyncio.to_thread(until, cluster.unhealthy_containers, lambda ids: ids - before)
        await load.settle()
        assert await run_in(cluster, "reader-2", "hostname") == peer
        await run_in(cluster, "reader-1", "rm", "-r", "/data/history", "/data/hold")


async def test_a_cluster_rolls_forward_and_back_and_is_cured_by_finalization(
    old_cluster: Cluster, previous: Checkout, bucket_access: dict[str, str]
) -> None:
    """The last roll also moves the backup to a bucket."""
    cluster = old_cluster
    books = PacedBank(cluster.url)
    await open_accounts(cluster.url)
    async with connected() as session:
        async with loaded(books, session) as load:
            await roll(cluster, load, WORKING_TREE)
            assert "is not used" not in cluster.logs_since(0), "services keep their files"
            await replace_readers_with_a_slow_rebuild(cluster, load)
            await roll(cluster, load, previous)
            cluster.files = (*cluster.files, "deploy/backup.yml")
            cluster.variables = bucket_access | {"EWALLET_BACKUP": str(new_prefix())}
            await roll(cluster, load, WORKING_TREE)
            await finalize(cluster, load)
            await serve_with_two_servers(cluster, load)
        await check(session, books)
    cluster.await_snapshots()
    cluster.verify()
    assert cluster.left_to_do() == []
