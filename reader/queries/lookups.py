"""Runs look-ups in the past, for all partitions of a reader in one thread.

A look-up that has waited for LOOKUP_WAIT_S is rejected. So the thread is free again soon after a
flood of look-ups.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor
from functools import partial
from typing import Final, TypeVar

from infra.runtime.quotas import Shares

LOOKUPS_MAX: Final = 1_024
"""Largest number of look-ups that run or wait for the thread."""

LOOKUP_WAIT_S: Final = 1.0
"""Longest time that a look-up waits for the thread. Most take less than a millisecond."""

OWNER_LOOKUPS_MAX: Final = 128
"""Look-ups for one owner that may run or wait. They delay those of others by about 0.1 s."""

_T = TypeVar("_T")


class OverloadedError(Exception):
    """Too many look-ups wait, so this one is rejected."""


class Lookups:
    """Runs look-ups in one thread. Their number and their waiting time are limited."""

    def __init__(self, thread: Executor) -> None:
        self.thread = thread
        self._count = 0
        self._shares = Shares(OWNER_LOOKUPS_MAX)

    async def in_past(self, look: Callable[[], _T], owner: str | None = None) -> _T:
        """Run a look-up in the thread. Raise Busy if too many wait, or this one too long.

        `owner` is the client, None if it may read every account.
        """
        if self._count >= LOOKUPS_MAX or not self._shares.acquire(owner):
            raise OverloadedError(f"{self._count} look-ups wait")
        self._count += 1
        loop = asyncio.get_running_loop()
        until_s = loop.time() + LOOKUP_WAIT_S

        def look_in_time() -> _T:
            if loop.time() > until_s:
                raise OverloadedError("others took too long")
            return look()

        looking = loop.run_in_executor(self.thread, look_in_time)
        looking.add_done_callback(partial(self._looked, owner))
        # Shielded: a look-up without a client stays in the queue, where it still counts.
        return await asyncio.shield(looking)

    def _looked(self, owner: str | None, looking: asyncio.Future[_T]) -> None:
        self._count -= 1
        self._shares.release(owner)
        if not looking.cancelled():
            looking.exception()  # marks it as seen, because its client may have left
