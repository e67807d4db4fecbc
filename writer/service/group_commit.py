"""Lets the partitions of one process append their frames together.

A partition with a frame to append waits until the frames of all others are acknowledged. Then all
append their next frames at the same time. So steps from one partition are in the next frame of another,
and readers get several frames at once.
"""

import asyncio
from typing import Final

GROUP_COMMIT_WAIT_S_MAX: Final = 0.02
"""Longest time for which a frame in flight holds up other partitions."""


class GroupCommit:
    """The turns of one process. A turn is open until its first frame has left."""

    def __init__(self) -> None:
        self._in_flight = set[asyncio.Future[int]]()
        """Acknowledgements that the next turn waits for."""
        self._is_open = asyncio.Event()
        self._is_open.set()
        self._timer: asyncio.TimerHandle | None = None
        """Opens the next turn after GROUP_COMMIT_WAIT_S_MAX; None while a turn is open."""

    async def join(self) -> None:
        """Return when a turn is open."""
        await self._is_open.wait()

    def sent(self, acknowledged: asyncio.Future[int]) -> None:
        """Note a frame that is in flight until its future is done or has failed."""
        self._in_flight.add(acknowledged)
        acknowledged.add_done_callback(self._acknowledged)
        # Not now: partitions that wake up in this pass of the event loop send their frames too.
        asyncio.get_running_loop().call_soon(self._close)

    def _acknowledged(self, acknowledged: asyncio.Future[int]) -> None:
        self._in_flight.discard(acknowledged)
        if not self._in_flight:
            self._open()

    def _open(self) -> None:
        self._in_flight.clear()
        self._is_open.set()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _close(self) -> None:
        if self._in_flight and self._is_open.is_set():
            self._is_open.clear()
            self._timer = asyncio.get_running_loop().call_later(GROUP_COMMIT_WAIT_S_MAX, self._open)
