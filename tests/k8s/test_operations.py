"""Rollouts, a drain and a lost node on a real Kubernetes, under load.

After each load, `Clients.at_work` checks that every acknowledged transfer exists exactly once, and
that `ewallet verify` passes.
"""

import asyncio
from collections.abc import Iterator

import pytest

from tests.k8s.clients import Clients
from tests.k8s.cluster import LOCATION, SMALL, Cluster, new_cluster

pytestmark = pytest.mark.external


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    groups = [{"name": "a", "serves": "0-1"}, {"name": "b", "serves": "2-3"}]
    values = {"partitions": 4, "groups": groups, "backup": {**SMALL, "location": LOCATION}}
    with new_cluster(tmp_path_factory.mktemp("tls"), **values) as cluster:
        cluster.build()
        cluster.install()
        yield cluster


def test_an_upgrade_without_changes_replaces_no_pod(cluster: Cluster) -> None:
    before = cluster.pod_ids()
    cluster.upgrade()
    assert cluster.pod_ids() == before


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        (["partitions=5", "groups[1].serves=2-4"], 'partitions is fixed at "4"'),
        (["backup.location=s3://bucket/another"], "backup.location is fixed"),
        (["nats.tls.existingSecret="], "run=nothing"),
    ],
)
def test_an_upgrade_that_would_break_the_wallet_is_rejected(
    cluster: Cluster, settings: list[str], message: str
) -> None:
    with pytest.raises(AssertionError, match=message):
        cluster.upgrade(*settings)


@pytest.mark.parametrize("connections", ["keep-alive", "new"])
async def test_no_request_fails_while_proxies_roll(
    cluster: Cluster, clients: Clients, connections: str
) -> None:
    async with clients.at_work(keep_alive=connections == "keep-alive") as work:
        single, _ = clients.count(f"proxies roll, {connections} connections")
        await asyncio.to_thread(cluster.roll_proxies)
        await work.settle()
    assert not single.errors


async def test_a_client_that_retries_sees_no_failure_while_the_whole_chart_rolls(
    cluster: Cluster, clients: Clients
) -> None:
    pods, passwords = cluster.pod_ids(), cluster.secret("wallet-passwords")
    async with clients.at_work() as work:
        _, retried = clients.count("the whole chart rolls")
        await asyncio.to_thread(cluster.upgrade, "podAnnotations.upgraded=yes")
        await work.settle()
    assert not retried.errors
    assert not pods & cluster.pod_ids()
    assert cluster.secret("wallet-passwords") == passwords


async def test_a_client_that_retries_sees_no_failure_while_a_node_is_drained(
    cluster: Cluster, clients: Clients
) -> None:
    node = cluster.busiest_node()
    async with clients.at_work() as work:
        _, retried = clients.count("a node is drained, and returns")
        with cluster.cordoned(node):
            await asyncio.to_thread(cluster.drain, node)
            await work.settle()
        await asyncio.to_thread(cluster.await_ready)
        await work.settle()
    assert not retried.errors


async def test_transfers_go_on_while_a_node_is_cut_off(cluster: Cluster, clients: Clients) -> None:
    node = cluster.busiest_node()
    async with clients.at_work() as work:
        clients.count("a node is cut off, until Kubernetes notices")
        with cluster.cut_off(node):
            await asyncio.to_thread(cluster.await_noticed, node)
            await work.settle()
            _, retried = clients.count("it stays cut off")
            for _ in range(3):
                await work.settle()
            clients.count("it returns")
        await asyncio.to_thread(cluster.await_ready)
        await work.settle()
    assert not retried.errors


def test_the_copiers_backup_is_complete_after_those_faults(cluster: Cluster) -> None:
    cluster.verify_backup()


async def test_the_wallet_works_after_its_passwords_are_rotated_as_the_runbook_says(
    cluster: Cluster, clients: Clients
) -> None:
    passwords = set(cluster.secret("wallet-passwords").values())
    cluster.upgrade("run=nothing")
    cluster.kubectl("delete", "secret", "wallet-passwords")
    cluster.upgrade("proxy.replicas=0")
    cluster.create_key()
    cluster.upgrade()
    assert passwords.isdisjoint(cluster.secret("wallet-passwords").values())
    async with clients.at_work():
        pass
    cluster.verify_backup()
