"""NATS connections for tests."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any, Final

import pytest

from infra.broker.nats import broker as nats_broker
from infra.broker.nats.broker import NatsBroker

DEADLINE_S: Final = 60.0
"""Only there to end a hung test."""


@asynccontextmanager
async def connected(url: str, role: str = "writer", **options: Any) -> AsyncIterator[NatsBroker]:
    """Connect to a server, which may still be starting, and close the connection afterwards.

    A service that can't connect quickly is restarted; a test uses a longer timeout instead.
    """
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(nats_broker, "_CONNECT_TIMEOUT_S", DEADLINE_S)
        broker = await NatsBroker.connect(url, name="test", role=role, **options)
    try:
        yield broker
    finally:
        await broker.close()
