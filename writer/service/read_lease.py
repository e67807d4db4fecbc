"""The read lease: while it lasts, a leader knows where its replicated journal ends.

NATS can't tell that. A stream's leader reports what it has stored, which may be less than what is
committed, and it keeps responding after it was deposed. Only an acknowledged append proves that no
other frame was committed first. So readers ask the partition's leader, which holds a lease (Ongaro,
Consensus: Bridging Theory and Practice, 6.4.1) under three rules:

1. The leader reports its last frame, even one in flight, which a reader may have shown already.
2. The lease runs for READ_LEASE_NS from the first sending of a frame that was then stored. For a
   request that arrives later, the leader first appends a barrier: a frame that changes nothing.
3. A successor opens its epoch no sooner than SUCCESSOR_WAIT_NS after it received the journal's last
   message. The append is conditional, so it fails if that message was not the last.

    leader      sends frame ├──────── lease ────────┤
    successor        receives it ├───────── waits ─────────┤ opens its epoch

So no other writer commits during a lease. That assumes only that the writers' monotonic clocks run
at nearly the same rate, and keep running while a process is paused.
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from infra.broker.committed_end import encode_end
from infra.broker.port import APPEND_S_MAX
from infra.runtime.waits import Progress

READ_LEASE_NS: Final = 500_000_000
"""Shorter than a writer's lease in the election, so that failover after a crash doesn't wait."""
SUCCESSOR_WAIT_NS: Final = READ_LEASE_NS * 105 // 100
"""Allows one writer's clock to run 5 % faster than another's."""
_ISOLATED_PAUSE_S: Final = READ_LEASE_NS / 1e9
"""How long an isolated leader delays a barrier, so that a successor can open its epoch first."""


class ReadLease:
    """One leader's lease. It starts out expired.

    It has no reference to the state machine, so a request that waits keeps no old state alive.
    """

    def __init__(
        self, stopwatch_ns: Callable[[], int], woken: asyncio.Event, is_isolated: Callable[[], bool]
    ) -> None:
        """`woken` is set when a request needs a barrier. See `Leadership.is_isolated`."""
        self._stopwatch_ns = stopwatch_ns
        self._woken = woken
        self._is_isolated = is_isolated
        self._end = 0
        """Stream sequence of the last frame that was sent."""
        self._sent_ns = 0
        """When that frame was sent."""
        self._expiry = Progress(stopwatch_ns() - 1)
        """When the lease ends, by the stopwatch."""
        self._wanted_ns = self._expiry.reached
        """When the latest request arrived that found the lease expired."""

    @property
    def needs_barrier(self) -> bool:
        """Whether a request waits for the next acknowledged frame."""
        return self._wanted_ns > self._expiry.reached

    def sending(self, stream_sequence: int) -> None:
        """Note a frame just before it is first sent. The previous one has been acknowledged."""
        self._end = stream_sequence
        self._sent_ns = self._stopwatch_ns()

    def acknowledged(self) -> None:
        """Extend the lease, because the last frame is durable."""
        self._expiry.advance(self._sent_ns + READ_LEASE_NS)

    async def respond(self, _request: bytes) -> bytes | None:
        """Return the journal's end, or None if no frame is acknowledged in time."""
        arrived_ns = self._stopwatch_ns()
        if self._is_isolated():
            # A successor may be waiting for this lease to end, and back-to-back barriers would keep
            # it out for good. So pause first, unless the lease covers the request.
            with suppress(TimeoutError):
                async with asyncio.timeout(_ISOLATED_PAUSE_S):
                    await self._expiry.reach(arrived_ns)
        if arrived_ns > self._expiry.reached:  # the lease has expired, so ask for a barrier
            self._wanted_ns = max(self._wanted_ns, arrived_ns)
            self._woken.set()
            try:
                async with asyncio.timeout(APPEND_S_MAX):
                    await self._expiry.reach(arrived_ns)
            except TimeoutError:
                return None
        return encode_end(self._end)
