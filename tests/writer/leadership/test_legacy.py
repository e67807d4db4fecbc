"""Writers under the cluster version 2.1, and while its upgrade is finalized."""

import asyncio
from pathlib import Path

import pytest

from contracts.messages.events import AccountOpened
from contracts.subjects import LEASES_STREAM, RENEWAL_SUBJECT, lease_subject
from contracts.versions import OLDEST_COMPATIBLE, RELEASE
from infra.runtime.cluster_version import REFRESH_S, ClusterVersion
from tests.writer.running import ALL, WriterCluster
from writer.leadership.legacy import LAPSE_MS, OVERLAP_S

pytestmark = pytest.mark.virtual_time


@pytest.fixture
def wallet(tmp_path: Path) -> WriterCluster:
    cluster = WriterCluster(tmp_path)
    cluster.version.active = OLDEST_COMPATIBLE
    return cluster


def stored_subjects(wallet: WriterCluster) -> list[str]:
    return [message.subject for message in wallet.server.streams[LEASES_STREAM].messages]


def openings(wallet: WriterCluster) -> int:
    return sum(isinstance(event, AccountOpened) for event in wallet.events(0))


async def test_before_finalization_writers_fail_over_with_only_stored_leases(
    wallet: WriterCluster,
) -> None:
    published: list[bytes] = []
    await wallet.client.subscribe(RENEWAL_SUBJECT, published.append)
    async with wallet.writer("a"), wallet.writer("b"):
        await wallet.until_even()
        wallet.connections["a"].die()
        await wallet.until(lambda: wallet.load()["b"] == len(ALL))
    assert published == []
    assert set(stored_subjects(wallet)) == {lease_subject("a"), lease_subject("b")}


async def test_finalization_deposes_nobody_although_writers_notice_it_at_different_times(
    wallet: WriterCluster,
) -> None:
    early = ClusterVersion(OLDEST_COMPATIBLE)
    async with wallet.writer("a", early), wallet.writer("b"):
        await wallet.until_even()
        epochs = wallet.epochs()
        early.active = RELEASE
        await asyncio.sleep(2 * REFRESH_S)
        wallet.version.active = RELEASE
        await asyncio.sleep(OVERLAP_S + 1)
        stored_count = len(stored_subjects(wallet))
        await asyncio.sleep(10)
        assert wallet.epochs() == epochs
        assert lease_subject("a") not in stored_subjects(wallet)[stored_count:]


async def test_a_command_without_a_deadline_executes_only_while_lapses_guard_it(
    wallet: WriterCluster,
) -> None:
    version = ClusterVersion(OLDEST_COMPATIBLE)  # the client's view stays behind
    async with wallet.writer("a", version):
        await wallet.until_even()
        version.active = RELEASE
        await asyncio.sleep(2 * REFRESH_S)
        await wallet.open_account(0)
        await asyncio.sleep(OVERLAP_S)
        assert openings(wallet) == 1
        await wallet.open_account(0)
        await asyncio.sleep(1)
        assert openings(wallet) == 1


@pytest.mark.parametrize(
    ("outage_ms", "new_epochs"), [(LAPSE_MS - 2_000, 0), (LAPSE_MS + 2_000, 1)]
)
async def test_a_leader_keeps_its_epoch_through_an_outage_unless_its_leadership_lapses(
    wallet: WriterCluster, outage_ms: int, new_epochs: int
) -> None:
    async with wallet.writer("a"):
        await wallet.until_even()
        before = wallet.epochs()
        wallet.connections["a"].cut()
        await asyncio.sleep(outage_ms / 1_000)
        wallet.connections["a"].reconnect()
        await asyncio.sleep(10)
        assert wallet.epochs() == {each: epoch + new_epochs for each, epoch in before.items()}
