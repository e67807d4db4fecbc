"""A proxy waits until it knows the slot map."""

import asyncio
from functools import partial

import pytest

from contracts.slot_map import SlotMap
from contracts.subjects import SLOT_MAP_SUBJECT
from infra.broker.port import BrokerError, FatalBrokerError, StoredMessage
from infra.broker.slot_map import ensure_slot_map, read_slot_map
from infra.runtime.process import retry_until_success
from simulation.broker.broker import MemoryBroker, MemoryServer


class ObservedConnection(MemoryBroker):
    """A connection that signals the first read of the slot map."""

    def __init__(self, server: MemoryServer) -> None:
        super().__init__(server)
        self.looked = asyncio.Event()

    async def value(self, subject: str) -> StoredMessage | None:
        try:
            return await super().value(subject)
        finally:
            self.looked.set()


async def slot_map(broker: MemoryBroker) -> SlotMap:
    """Load the slot map as a proxy does."""
    return await retry_until_success(broker, partial(read_slot_map, broker), "the slot map")


@pytest.fixture
async def server() -> MemoryServer:
    server = MemoryServer(lambda: 0)
    await server.connect().ensure_streams(4)
    return server


async def test_a_proxy_waits_for_the_writer_to_make_the_slot_map(server: MemoryServer) -> None:
    proxy = ObservedConnection(server)
    waiting = asyncio.create_task(slot_map(proxy))
    await proxy.looked.wait()
    assert not waiting.done()
    await ensure_slot_map(server.connect(), SlotMap(4))
    assert await asyncio.wait_for(waiting, 60) == SlotMap(4)


async def test_a_corrupt_slot_map_fails_without_waiting(server: MemoryServer) -> None:
    await server.connect().put(SLOT_MAP_SUBJECT, b"{}")
    with pytest.raises(FatalBrokerError, match="damaged"):
        await asyncio.wait_for(slot_map(server.connect()), 10)


async def test_the_wait_ends_with_the_connection(server: MemoryServer) -> None:
    proxy = ObservedConnection(server)
    waiting = asyncio.create_task(slot_map(proxy))
    await proxy.looked.wait()
    await proxy.close()
    with pytest.raises(BrokerError):
        await asyncio.wait_for(waiting, 60)
