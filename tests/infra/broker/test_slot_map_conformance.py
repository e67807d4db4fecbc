"""Conformance of every broker implementation: the slot map."""

import asyncio

import pytest

from contracts.slot_map import SlotMap
from infra.broker.port import BrokerError, FatalBrokerError
from infra.broker.slot_map import ensure_slot_map, read_slot_map
from tests.infra.broker.implementations import Connect


async def test_there_is_no_slot_map_until_a_writer_stores_it(connect: Connect) -> None:
    writer, proxy = await connect(), await connect()
    with pytest.raises(BrokerError) as fault:
        await read_slot_map(proxy)
    assert not isinstance(fault.value, FatalBrokerError)
    await ensure_slot_map(writer, SlotMap(3))
    assert await read_slot_map(proxy) == SlotMap(3)


async def test_writers_may_store_the_slot_map_concurrently(connect: Connect) -> None:
    brokers = [await connect() for _ in range(8)]
    await asyncio.gather(*(ensure_slot_map(broker, SlotMap(2)) for broker in brokers))
    assert await read_slot_map(brokers[0]) == SlotMap(2)


async def test_a_slot_map_with_a_different_partition_count_is_rejected(connect: Connect) -> None:
    broker = await connect()
    await ensure_slot_map(broker, SlotMap(2))
    with pytest.raises(FatalBrokerError):
        await ensure_slot_map(broker, SlotMap(4))
    assert await read_slot_map(broker) == SlotMap(2)
