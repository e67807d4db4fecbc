"""The cluster version: which one a wallet has, and what services do about it."""

import asyncio

import pytest

from contracts.slot_map import SlotMap
from contracts.subjects import SLOT_MAP_SUBJECT
from contracts.versions import RELEASE, Version
from infra.broker.port import Broker
from infra.broker.slot_map import (
    ObsoleteReleaseError,
    encode_slot_map,
    ensure_slot_map,
    raise_cluster_version,
    read_cluster_version,
    read_slot_map,
)
from infra.runtime.cluster_version import REFRESH_S, ClusterVersion
from proxy.gateway.gateway import Gateway
from proxy.problems import Problem, document
from simulation.broker.broker import MemoryServer

pytestmark = pytest.mark.virtual_time

SLOTS = SlotMap(2, (1,))
OLDER = Version(1, 2)


@pytest.fixture
async def broker() -> Broker:
    broker = MemoryServer(lambda: 0).connect()
    await broker.ensure_streams(SLOTS.partition_count)
    return broker


async def store(broker: Broker, version: Version) -> None:
    await broker.put(SLOT_MAP_SUBJECT, encode_slot_map(SLOTS, version))


async def follow_briefly(version: ClusterVersion, broker: Broker) -> None:
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(version.follow(broker), 2 * REFRESH_S)


async def test_a_new_wallet_has_this_release_turned_on(broker: Broker) -> None:
    await ensure_slot_map(broker, SLOTS)
    assert await read_cluster_version(broker) == RELEASE


async def test_a_wallet_of_1_1_keeps_its_version_until_it_is_finalized(broker: Broker) -> None:
    await broker.put(SLOT_MAP_SUBJECT, b'{"partition_count":2,"former_counts":[1]}')
    await ensure_slot_map(broker, SlotMap(2))
    assert await read_cluster_version(broker) == Version(1, 1)
    await raise_cluster_version(broker)
    assert await read_cluster_version(broker) == RELEASE
    assert await read_slot_map(broker) == SLOTS


async def test_a_new_feature_gets_a_retryable_error_until_finalization(broker: Broker) -> None:
    await store(broker, OLDER)
    gateway = Gateway(broker, "proxy", SLOTS, ClusterVersion(OLDER))
    gateway.require_version(OLDER, "An old feature")
    with pytest.raises(Problem) as raised:
        gateway.require_version(RELEASE, "A new feature")
    error = document(raised.value)
    assert (error["status"], error["code"]) == (503, "upgrade_not_finalized")
    await raise_cluster_version(broker)
    await follow_briefly(gateway.cluster_version, broker)
    gateway.require_version(RELEASE, "A new feature")


async def test_neither_a_stale_read_nor_an_outage_turns_a_release_off(broker: Broker) -> None:
    version = ClusterVersion(RELEASE)
    await store(broker, OLDER)
    await follow_briefly(version, broker)
    await broker.close()
    await follow_briefly(version, broker)
    assert version.active == RELEASE


async def test_a_service_stops_once_a_later_release_is_finalized(broker: Broker) -> None:
    await store(broker, Version(RELEASE.major, RELEASE.minor + 1))
    for attempt in (ClusterVersion().follow, ClusterVersion.load, raise_cluster_version):
        with pytest.raises(ObsoleteReleaseError):
            await attempt(broker)


async def test_a_service_waits_while_the_wallet_is_too_old_to_roll(
    broker: Broker, caplog: pytest.LogCaptureFixture
) -> None:
    await store(broker, OLDER)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(ClusterVersion.load(broker), 60)
    assert f"A wallet of 1.2 can't roll to {RELEASE}" in caplog.text
    await raise_cluster_version(broker)
    assert (await ClusterVersion.load(broker)).active == RELEASE
