"""A cluster is upgraded and rolled back under load, as docs/operate/backup-and-upgrade.md says."""

import asyncio
import secrets
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import aiohttp
import pytest

from contracts.versions import PREVIOUS_RELEASE, RELEASE
from tests.e2e.clients.audit import check
from tests.e2e.clients.load import LATENCY, STOPPED, UNREACHABLE, Load, PacedBank, connected, loaded
from tests.e2e.cluster import (
    TAG,
    WORKING_TREE,
    Checkout,
    Cluster,
    missing_for_docker,
)
from tests.polling import until
from tests.previous_release import extract_previous_release
from tests.s3.seaweed import new_prefix
from tests.system.bank import open_accounts
from tests.system.market import Document, send_until_decided

pytestmark = [pytest.mark.e2e, pytest.mark.server]

BACKENDS: Final = ("reader-1", "reader-2", "writer-1", "writer-2")
PROXIES: Final = ("proxy-1", "proxy-2")
FINALIZE: Final = ("ewallet", "upgrade", "finalize")

SALE: Final[Document] = {
    "from_account_id": "guest",
    "to_account_id": "hotel",
    "amount": "5.00",
    "currency": "EUR",
    "transaction_id": "stay",
}
REFUND: Final[Document] = SALE | {
    "from_account_id": "hotel",
    "to_account_id": "guest",
    "amount": "2.00",
    "refund_of": {"from_account_id": "guest", "transaction_id": "stay"},
}
CHARGEBACK: Final[Document] = REFUND | {"transaction_id": "dispute", "force": True}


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
    cluster.files = ("docker-compose.yml", str(Path(__file__).with_name("upgrade.yml")))
    cluster.build()
    cluster.checkout = previous
    cluster.build()
    try:
        cluster.up()
        yield cluster
        cluster.check_no_quarantine()
    finally:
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


async def cluster_version(cluster: Cluster, session: aiohttp.ClientSession) -> str | None:
    async with session.get(f"{cluster.url}/wallet/status") as response:
        assert response.status == 200
        status: dict[str, str] = await response.json()
    return status.get("cluster_version")


async def refund_and_replace(cluster: Cluster, session: aiohttp.ClientSession) -> None:
    """Send or retry the requests whose commands depend on the cluster version."""
    requests: list[tuple[str, str, Document]] = [
        ("PUT", "accounts/guest", {"currency": "EUR", "overdraft_limit": "10.00"}),
        ("PUT", "accounts/hotel", {"currency": "EUR"}),
        ("POST", "transfer", SALE),
        ("POST", "transfer", REFUND),
        ("PUT", "accounts/guest/holds/old", {"amount": "1.00"}),
        ("PUT", "accounts/guest/holds/new", {"amount": "2.00", "replaces": "old"}),
    ]
    for request in requests:
        status, body = await send_until_decided(session, cluster.url, *request)
        assert status == 201, body


async def upgrade_services_first(cluster: Cluster, load: Load) -> None:
    """Kubernetes keeps no order, so new proxies meet old backends and old NATS permissions."""
    await replace(cluster, load, "entry", *PROXIES, errors=UNREACHABLE | STOPPED)
    await replace(cluster, load, "reader-1", "reader-2", "writer-1")
    with pytest.raises(AssertionError, match=rf"writer-\w+ at \S+ runs {PREVIOUS_RELEASE}"):
        await run_in(cluster, "writer-1", *FINALIZE)
    await replace(cluster, load, "writer-2", "nats-1")
    with pytest.raises(AssertionError, match=r"not finalized\.\nThe NATS server nats-2 lacks"):
        await run_in(cluster, "writer-1", *FINALIZE)


async def roll_back_with_a_slow_rebuild(cluster: Cluster, load: Load) -> None:
    peer = await run_in(cluster, "reader-2", "hostname")
    await run_in(cluster, "reader-1", "touch", "/data/hold")
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(replace(cluster, load, "nats-1", *BACKENDS))
        held = f"ewallet:{cluster.checkout.tag} unhealthy"
        await asyncio.to_thread(until, lambda: cluster.image_and_health("reader-1"), held.__eq__)
        await load.settle()
        assert await run_in(cluster, "reader-2", "hostname") == peer
        await run_in(cluster, "reader-1", "rm", "-r", "/data/history", "/data/hold")
    await replace(cluster, load, *PROXIES, errors=STOPPED)


async def upgrade_and_finalize(cluster: Cluster, load: Load) -> None:
    before = await asyncio.to_thread(cluster.containers)
    await replace(cluster, load, errors=UNREACHABLE | STOPPED)
    assert not before & await asyncio.to_thread(cluster.containers)
    await run_in(cluster, "writer-1", *FINALIZE)


async def test_a_cluster_rolls_to_this_release_back_and_forward_again_under_load(
    old_cluster: Cluster, previous: Checkout, bucket_access: dict[str, str]
) -> None:
    """The last roll also adds a continuous backup."""
    cluster = old_cluster
    books = PacedBank(cluster.url)
    await open_accounts(cluster.url)
    async with connected() as session:
        async with loaded(books, session) as load:
            cluster.checkout = WORKING_TREE
            await upgrade_services_first(cluster, load)
            assert await cluster_version(cluster, session) == str(PREVIOUS_RELEASE)
            await refund_and_replace(cluster, session)
            async with session.post(f"{cluster.url}/wallet/transfer", json=CHARGEBACK) as gated:
                assert (await gated.json(content_type=None))["code"] == "upgrade_not_finalized"
            await run_in(cluster, "writer-1", "ewallet", "backup", "/data/new.backup")

            cluster.checkout = previous
            await roll_back_with_a_slow_rebuild(cluster, load)
            await run_in(cluster, "writer-1", "ewallet", "verify", "--backup", "/data/new.backup")

            cluster.checkout = WORKING_TREE
            old_files = cluster.files
            new_files = cluster.files = (*old_files, "deploy/backup.yml")
            cluster.variables = bucket_access | {"EWALLET_BACKUP": str(new_prefix())}
            await upgrade_and_finalize(cluster, load)
            while await cluster_version(cluster, session) != str(RELEASE):
                await load.settle()
            _, forced = await send_until_decided(
                session, cluster.url, "POST", "transfer", CHARGEBACK
            )
            assert forced["balance"] == "1.00"
            await refund_and_replace(cluster, session)
            await load.settle()
        await check(session, books)
    cluster.await_snapshots()
    cluster.verify()

    cluster.checkout = previous
    cluster.files = old_files
    with pytest.raises(AssertionError, match=f"The cluster version is {RELEASE}, so only"):
        cluster.replace()
    cluster.checkout = WORKING_TREE
    cluster.files = new_files
    assert cluster.left_to_do() == []
