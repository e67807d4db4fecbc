"""NATS connections for tests."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, Final

from infra.broker.nats.broker import NatsBroker
from infra.broker.nats.limits import ConnectionLimits

DEADLINE_S: Final = 60.0
"""Only there to end a hung test."""

_SLOW_START: Final = ConnectionLimits(connect_timeout_s=DEADLINE_S)
LONG_TIMEOUTS: Final = ConnectionLimits(
    connect_timeout_s=DEADLINE_S, api_timeout_s=DEADLINE_S, offer_timeout_s=DEADLINE_S
)
"""Lets requests wait for a slow server too. Services would soon give up, and retry."""


@asynccontextmanager
async def connected(
    url: str, role: str = "writer", *, limits: ConnectionLimits = _SLOW_START, **options: Any
) -> AsyncIterator[NatsBroker]:
    """Connect to a server, which may still be starting, and close the connection afterwards.

    A service that can't connect quickly is restarted; a test uses a longer timeout instead.
    """
    broker = await NatsBroker.connect(url, name="test", role=role, limits=limits, **options)
    try:
        yield broker
    finally:
        await broker.close()


connected_with_long_timeouts: Final = partial(connected, limits=LONG_TIMEOUTS)
