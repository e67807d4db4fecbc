"""Group commit across the partitions of one process.

Suppose that one writer leads partitions 0 and 1, and that Ann in 0 pays Bob in 1. Partition 0 sends
the credit once its frame is durable. If partition 1 had begun an append just before that, the
credit would have to wait for the append after it.

So the partitions of a process append in *rounds*. Before a partition decides its next commit group,
it waits until NATS has acknowledged all frames of the previous round, but no longer than
GROUP_COMMIT_WAIT_S_MAX. Bob's credit then gets into the next frame of partition 1, and readers
receive several frames at once.
"""

import asyncio
from typing import Final

from infra.fail_stop import fail_stop

GROUP_COMMIT_WAIT_S_MAX: Final = 0.02
"""Longest time that an in-flight frame may hold up other partitions."""


class GroupCommit:
    """Groups one process's appends into rounds.

    A partition may decide and append while a round is *open*. The round closes one iteration of the
    event loop after its first frame is sent.
    """

    def __init__(self) -> None:
        self._in_flight = set[asyncio.Future[int]]()
        """The acknowledgements from NATS that the next round waits for."""
        self._is_open = asyncio.Event()
        self._is_open.set()
        self._timer: asyncio.TimerHandle | None = None
        """Opens the next round after GROUP_COMMIT_WAIT_S_MAX; None unless a partition waits."""

    async def join(self) -> None:
        """Wait until a round is open."""
        if self._is_open.is_set():
            return
        if self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(GROUP_COMMIT_WAIT_S_MAX, self._open)
        await self._is_open.wait()

    def sent(self, acknowledged: asyncio.Future[int]) -> None:
        """Track a frame as in flight until its future completes or fails."""
        self._in_flight.add(acknowledged)
        acknowledged.add_done_callback(self._acknowledged)
        # Deferred, so that partitions woken in this event loop iteration join the same round.
        acknowledged.get_loop().call_soon(self._close)

    @fail_stop
    def _acknowledged(self, acknowledged: asyncio.Future[int]) -> None:
        self._in_flight.discard(acknowledged)
        if not self._in_flight:
            self._open()

    @fail_stop
    def _open(self) -> None:
        """Open the next round. If the timer calls this, stop waiting for the frames in flight."""
        self._in_flight.clear()
        self._is_open.set()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    @fail_stop
    def _close(self) -> None:
        if self._in_flight:
            self._is_open.clear()
