"""The output gate: in a wallet that waits for its backup, a reader applies only stored frames.

    writer ──frame──▶ NATS ──▶ reader: waits here ──▶ applies the frame, and pushes the result
                        └────▶ backup service: stores a cut ──┘

Every result, response, feed event and live balance comes from what a reader has applied. So if the
machine is lost, nobody has seen anything that a restore lacks. Cloudflare's Durable Objects have an
output gate for the same purpose.
"""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from math import inf
from typing import Final

from contracts.messages.status import GateState
from infra.broker.port import Broker, BrokerError
from infra.broker.stored_ends import LEASE_S, Wanted, request_stored
from infra.runtime.waits import Progress

_RETRY_S: Final = 0.05
_RENEWAL_S: Final = 1.0
"""How often an idle reader renews its lease."""


class OutputGate:
    """How far the backup has the journals of one reader's partitions."""

    def __init__(self, broker: Broker, applied: Mapping[int, int]) -> None:
        """`applied` has each partition's high-water mark, as a stream sequence.

        Those frames have been shown, so a reader that restarts during an outage may apply them.
        """
        self._broker = broker
        self._stored = {partition: Progress(end) for partition, end in applied.items()}
        self._wanted: dict[int, int] = {}
        self._is_wanted = asyncio.Event()
        self._clock = asyncio.get_running_loop().time
        self._started_s = self._clock()
        self._leased_until_s = -inf
        self.has_opened = asyncio.Event()
        """Set once this reader has held the lease."""

    @property
    def state(self) -> GateState:
        """Whether payments can pass."""
        now_s = self._clock()
        if now_s < self._leased_until_s:
            return "open"
        is_new = not self.has_opened.is_set() and now_s < self._started_s + LEASE_S
        return "opening" if is_new else "closed"

    async def reach(self, partition: int, stream_sequence: int) -> None:
        """Wait until the backup has a frame."""
        stored = self._stored[partition]
        if stream_sequence > stored.reached:
            self._wanted[partition] = max(self._wanted.get(partition, 0), stream_sequence)
            self._is_wanted.set()
            await stored.reach(stream_sequence)

    async def passable_end(self, partition: int) -> int:
        """Return how far a starting reader can catch up, even if the backup is unavailable.

        Without a high-water mark, that is unknown until the backup has a frame.
        """
        with suppress(BrokerError):
            await self._ask(Wanted())
        await self.reach(partition, 1)
        return self._stored[partition].reached

    async def read_index(self, partition: int) -> int:
        """Return a stream sequence beyond which no reader has shown anything.

        Raise BrokerError if the backup service doesn't respond, or the lease has run out.
        """
        await self._ask(Wanted())
        self.check_lease()
        return self._stored[partition].reached

    def check_lease(self) -> None:
        """Raise BrokerError if a restore may have replaced this wallet."""
        if self.state != "open":
            raise BrokerError("The backup has stored no cut lately")

    async def run(self) -> None:
        """Demand the cuts that `reach` waits for, and renew the lease, until cancelled."""
        while True:
            self._is_wanted.clear()
            lacking = {n: end for n, end in self._wanted.items() if end > self._stored[n].reached}
            if not lacking and self.has_opened.is_set():
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._is_wanted.wait(), _RENEWAL_S)
                    continue
            with suppress(BrokerError):
                await self._ask(Wanted(lacking))
                if self.has_opened.is_set():
                    continue
            await asyncio.sleep(_RETRY_S)  # noqa: TID251  # a new service isn't announced

    async def _ask(self, wanted: Wanted) -> None:
        asked_s = self._clock()  # a response may have waited for a paused reader
        response = await request_stored(self._broker, wanted)
        self._leased_until_s = max(self._leased_until_s, asked_s + response.lease_s)
        if self._clock() < self._leased_until_s:
            self.has_opened.set()
        for partition, stored in self._stored.items():
            if response.ends[partition] > stored.reached:
                stored.advance(response.ends[partition])
