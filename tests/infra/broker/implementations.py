"""The implementations of the broker port, each with its own new server.

To add one, add a line to IMPLEMENTATIONS: a context manager that yields a function to connect.
"""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from itertools import count
from pathlib import Path
from random import Random
from typing import Final

from nats.aio.client import Client

from infra.broker.nats.broker import NatsBroker
from infra.broker.nats.limits import ConnectionLimits
from infra.broker.port import Broker
from simulation.broker.broker import MemoryServer
from tests.support.connections import DEADLINE_S, LONG_TIMEOUTS, connected
from tests.support.single_server import single_server

Connect = Callable[[], Awaitable[Broker]]


@asynccontextmanager
async def in_memory(_folder: Path) -> AsyncIterator[Connect]:
    times = count(1_700_000_000_000_000_000)
    server = MemoryServer(lambda: next(times))

    async def connect() -> Broker:
        return server.connect()

    yield connect


class _LosslessNetwork:
    """A network model with small delays and no losses."""

    def __init__(self) -> None:
        self._rng = Random(3)

    def hop_s(self) -> float:
        return self._rng.random() / 1_000

    def disk_s(self) -> float:
        return self._rng.random() / 10_000

    def copies_s(self, subject: str) -> Sequence[float]:  # noqa: ARG002  # the port's
        return (0.0,)

    def loses_acknowledgement(self) -> bool:
        return False

    def survivors(self, count: int) -> int:
        return count

    def queue_survivors(self, count: int) -> int:
        return count


@asynccontextmanager
async def in_network_model(_folder: Path) -> AsyncIterator[Connect]:
    """Yield connections to the broker in memory, with small delays as in the simulation."""
    times = count(1_700_000_000_000_000_000)
    server = MemoryServer(lambda: next(times), _LosslessNetwork())

    async def connect() -> Broker:
        return server.connect()

    yield connect


@asynccontextmanager
async def over_nats(
    folder: Path, limits: ConnectionLimits = LONG_TIMEOUTS
) -> AsyncIterator[Connect]:
    with single_server(folder / "nats", syncs_always=False) as server:
        async with AsyncExitStack() as connections:

            async def connect() -> NatsBroker:
                connecting = connected(
                    server.url, "proxy", limits=limits, append_timeout_s=DEADLINE_S
                )
                return await connections.enter_async_context(connecting)

            yield connect


Implementation = Callable[[Path], AbstractAsyncContextManager[Connect]]

IMPLEMENTATIONS: Final[dict[str, Implementation]] = {
    "memory": in_memory,
    "weather": in_network_model,
    "nats": over_nats,
}


async def all_sent(client: Client) -> None:
    """Return when the server has got all that was sent, subscriptions too.

    nats-py sends its ping before messages that still wait, so only the second one comes after them.
    """
    for _ in range(2):
        await client.flush(int(DEADLINE_S))
