"""Streams that are unsafe for a wallet are rejected and left unchanged."""

from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest

from contracts.partitions import COORDINATOR
from contracts.slot_map import SlotMap
from contracts.subjects import (
    SLOT_MAP_SUBJECT,
    WALLET_STREAM,
    journal_stream,
    journal_subject,
)
from infra.broker.nats.broker import NatsBroker
from infra.broker.port import BrokerError, FatalBrokerError
from infra.broker.slot_map import ensure_slot_map, read_slot_map
from tests.infra.broker.implementations import over_nats
from tests.support.connections import connected_with_long_timeouts

pytestmark = [pytest.mark.server, pytest.mark.slow]


@pytest.fixture
async def connections(tmp_path: Path) -> AsyncIterator[tuple[NatsBroker, NatsBroker]]:
    """Two connections to an empty server: for one replica of each stream, and for three."""
    async with over_nats(tmp_path) as connect:
        single = await connect()
        assert isinstance(single, NatsBroker)
        address = single._client.connected_url  # noqa: SLF001  # no public accessor
        assert address is not None
        async with connected_with_long_timeouts(address.geturl(), replicas=3) as triple:
            yield single, triple


@pytest.fixture
def broker(connections: tuple[NatsBroker, NatsBroker]) -> NatsBroker:
    """The connection for one replica of each stream."""
    return connections[0]


@pytest.mark.parametrize("data", [b"", b"{}", SlotMap(2).encode()[:-2]])
async def test_a_damaged_slot_map_is_never_replaced(broker: NatsBroker, data: bytes) -> None:
    """A deleted key has an empty value, which counts as damage too."""
    await broker.ensure_streams(2)
    await ensure_slot_map(broker, SlotMap(2))
    await (await broker.append(SLOT_MAP_SUBJECT, data, expected_last_sequence=1))
    with pytest.raises(FatalBrokerError, match="damaged"):
        await read_slot_map(broker)
    with pytest.raises(FatalBrokerError, match="damaged"):
        await ensure_slot_map(broker, SlotMap(2))
    assert await broker.last_sequence(WALLET_STREAM) == 2


async def test_a_slot_map_that_cannot_be_stored_is_an_error(broker: NatsBroker) -> None:
    """Its bucket has another subject here, so no stream stores the map."""
    config = {"name": WALLET_STREAM, "subjects": ["other"], "storage": "file"}
    assert "error" not in await broker.api(f"STREAM.CREATE.{WALLET_STREAM}", config)
    with pytest.raises(BrokerError) as fault:
        await ensure_slot_map(broker, SlotMap(2))
    assert not isinstance(fault.value, FatalBrokerError)


async def test_a_coordinator_journal_that_may_drop_messages_is_rejected(broker: NatsBroker) -> None:
    stream = journal_stream(COORDINATOR)
    config = {
        "name": stream,
        "subjects": [journal_subject(COORDINATOR)],
        "storage": "file",
        "max_age": 3_600_000_000_000,
    }
    assert "error" not in await broker.api(f"STREAM.CREATE.{stream}", config)
    with pytest.raises(FatalBrokerError, match=f"{stream} is not configured as a journal"):
        await broker.ensure_streams(1)


async def test_more_replicas_than_a_single_server_can_keep_are_rejected(
    connections: tuple[NatsBroker, NatsBroker],
) -> None:
    with pytest.raises(FatalBrokerError, match="EWALLET_REPLICAS=3 asks for more copies"):
        await connections[1].ensure_streams(1)


async def test_streams_with_fewer_replicas_than_configured_are_rejected(
    connections: tuple[NatsBroker, NatsBroker],
) -> None:
    single, triple = connections
    await single.ensure_streams(1)
    with pytest.raises(
        FatalBrokerError, match="KV_WALLET has 1 replicas and EWALLET_REPLICAS is 3"
    ):
        await triple.ensure_streams(1)


async def test_a_journal_is_not_gone_if_the_wallet_is_created_while_a_reader_looks_for_it(
    broker: NatsBroker, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def respond_late(verb: str) -> dict[str, Any]:
        monkeypatch.undo()
        response = await broker.api(verb)
        await broker.ensure_streams(1)
        await ensure_slot_map(broker, SlotMap(1))
        return response

    monkeypatch.setattr(broker, "api", respond_late)
    with pytest.raises(BrokerError) as failure:
        await broker.last_sequence(journal_stream(0))
    assert not isinstance(failure.value, FatalBrokerError)
    assert await broker.last_sequence(journal_stream(0)) == 0
