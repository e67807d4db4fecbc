"""Connections of tests to NATS servers."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Final

import pytest

from infra.broker.nats import broker as nats_broker
from infra.broker.nats.broker import NatsBroker

DEADLINE_S: Final = 60.0
"""Only to end a test that hangs."""


@asynccontextmanager
async def connected(url: str, role: str = "writer", **options: Any) -> AsyncIterator[NatsBroker]:
    """Connect to a server, which may be about to start, and close the connection after the block.

    A service that can't connect soon is started again. A test waits longer instead.
    """
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(nats_broker, "_CONNECT_TIMEOUT_S", DEADLINE_S)
        broker = await NatsBroker.connect(url, name="test", role=role, **options)
    try:
        yield broker
    finally:
        await broker.close()
