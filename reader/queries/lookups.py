"""Runs the historical lookups of all of a reader's partitions in one thread, with load shedding.

A lookup that has been queued for LOOKUP_WAIT_S is rejected, so the thread recovers quickly from a
burst.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor
from functools import partial
from typing import Final, TypeVar

from infra.runtime.quotas import ConcurrencyLimiter

LOOKUPS_MAX: Final = 1_024
"""Maximum number of running and queued lookups."""

LOOKUP_WAIT_S: Final = 1.0
"""Longest time that a lookup waits for the thread. Most take less than a millisecond."""

OWNER_LOOKUPS_MAX: Final = 128
"""Maximum running and queued lookups per owner. That many delay other owners by about 0.1 s."""

_T = TypeVar("_T")


class OverloadedError(Exception):
    """The lookup was shed because too many are queued."""


class Lookups:
    """Runs lookups in one thread, bounding both queue length and queueing time."""

    def __init__(self, thread: Executor) -> None:
        self.thread = thread
        self._count = 0
        self._shares = ConcurrencyLimiter(OWNER_LOOKUPS_MAX)

    async def run(self, lookup: Callable[[], _T], owner: str | None = None) -> _T:
        """Run a lookup in the thread. Raise OverloadedError if the queue is full or too slow.

        `owner` identifies the client; it is None for one that may read every account.
        """
        if self._count >= LOOKUPS_MAX or not self._shares.acquire(owner):
            raise OverloadedError(f"{self._count} lookups are queued")
        self._count += 1
        loop = asyncio.get_running_loop()
        until_s = loop.time() + LOOKUP_WAIT_S

        def run_unless_expired() -> _T:
            if loop.time() > until_s:
                raise OverloadedError("the lookup was queued for too long")
            return lookup()

        future = loop.run_in_executor(self.thread, run_unless_expired)
        future.add_done_callback(partial(self._on_done, owner))
        # Shielded: a cancelled request's lookup stays queued, so it must still be counted.
        return await asyncio.shield(future)

    def _on_done(self, owner: str | None, future: asyncio.Future[_T]) -> None:
        self._count -= 1
        self._shares.release(owner)
        if not future.cancelled():
            future.exception()  # marks it as retrieved, since the client may be gone
