"""Fixtures: connections to every kind of broker."""

import asyncio
import gc
import logging
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import pytest

from infra.broker.nats import monitoring
from infra.broker.nats.broker import NatsBroker
from infra.broker.port import Broker
from tests.infra.broker.implementations import IMPLEMENTATIONS, Connect, over_nats
from tests.infra.broker.nats.journal_replicas import WHOLE, Replicas
from tests.support.connections import DEADLINE_S


@pytest.fixture(autouse=True)
def _monitoring_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let requests to monitoring endpoints wait for a slow server. Services would retry."""
    monkeypatch.setattr(monitoring, "_TIMEOUT_S", DEADLINE_S)


@pytest.fixture
def _no_logged_errors(caplog: pytest.LogCaptureFixture) -> Iterator[None]:
    """Fail if an error is logged. asyncio logs a task's unretrieved exception on collection."""
    gc.collect()  # the tasks of earlier tests
    yield
    gc.collect()
    records = caplog.get_records("call") + caplog.get_records("teardown")
    assert not [each.getMessage() for each in records if each.levelno >= logging.ERROR]


@pytest.fixture(
    params=[
        pytest.param("memory", marks=pytest.mark.virtual_time),
        pytest.param("weather", marks=pytest.mark.virtual_time),
        pytest.param("nats", marks=pytest.mark.server),
    ]
)
async def connect(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Connect]:
    """Return a function that connects. All connections are closed after the test."""
    connections: list[Broker] = []
    async with IMPLEMENTATIONS[request.param](tmp_path) as connect_to:

        async def connect() -> Broker:
            connections.append(await connect_to())
            return connections[-1]

        try:
            await (await connect()).ensure_streams(1)
            async with asyncio.timeout(2 * DEADLINE_S):
                yield connect
        finally:
            for connection in connections:
                await connection.close()


@pytest.fixture
async def replicas(tmp_path: Path) -> AsyncIterator[Replicas]:
    """A journal of five messages, and a complete replica of it."""
    async with over_nats(tmp_path) as connect:
        broker = await connect()
        assert isinstance(broker, NatsBroker)
        await broker.ensure_streams(1)
        replicas = Replicas(broker)
        for last in range(5):
            await replicas.append(last)
        await replicas.make(WHOLE)
        yield replicas
