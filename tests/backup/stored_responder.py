"""The backup service's side of `infra.broker.stored_ends`, with cuts that a test stores."""

import asyncio
from collections.abc import Awaitable, Callable

import msgspec

from contracts.subjects import STORED_SUBJECT
from infra.broker.port import Broker
from infra.broker.stored_ends import HELD_S_MAX, LEASE_S, StoredEnds, Wanted


class Responder:
    """Reports `stored`. If something else is wanted, it calls `on_demand`, or has an outage."""

    def __init__(self, ends: dict[int, int], revision: int = 0) -> None:
        self.stored = StoredEnds(ends, revision, LEASE_S)
        self.on_demand: Callable[[Wanted], Awaitable[StoredEnds]] | None = None

    async def serve(self, broker: Broker) -> None:
        await broker.serve(STORED_SUBJECT, self._respond)

    async def _respond(self, request: bytes) -> bytes:
        wanted = msgspec.msgpack.decode(request, type=Wanted)
        if not self.stored.has_any(wanted):
            if self.on_demand:
                self.stored = await self.on_demand(wanted)
            else:
                await asyncio.sleep(HELD_S_MAX)
        return msgspec.msgpack.encode(self.stored)
