"""Runs the historical lookups of all of a reader's partitions in one thread, with load shedding.

Lookups go to the thread in groups, because a handover costs more than a small lookup, and callers
take turns. One that has been queued for LOOKUP_WAIT_S is shed, so the thread recovers quickly from
a burst.
"""

import asyncio
from collections.abc import Awaitable, Callable
from concurrent.futures import Executor
from typing import Final

from msgspec import Struct

from contracts.messages.queries import Overloaded, Response
from infra.runtime.fair_queue import FairQueue

LOOKUPS_MAX: Final = 1_024
"""Maximum number of queued lookups. Beyond that, the caller with the most loses its newest."""

LOOKUP_WAIT_S: Final = 1.0
"""Longest time that a lookup waits for the thread. Most take less than a millisecond."""

SEARCH_ROWS: Final = 16
"""The cost of one search in the history, such as by key or by time, as a number of rows."""

_GROUP_ROWS: Final = 500
"""Rows that a group of lookups reads, which takes a few milliseconds at most."""


class Lookup(Struct, frozen=True):
    """The part of a query's work that may read files."""

    run: Callable[[], Response]
    rows: int
    """An estimate of its cost, as a number of rows read."""


class Scan(Struct, frozen=True):
    """Work on the event loop that may be long, and therefore yields as it goes."""

    run: Callable[[], Awaitable[Response | Lookup]]


Done = Callable[[Response | Exception], None]
"""Receives a lookup's response, or what it raised, on the event loop."""


class _Queued(Struct, frozen=True):
    lookup: Lookup
    done: Done
    until_s: float


class Lookups:
    """Runs lookups in one thread, bounding both queue length and queueing time."""

    def __init__(
        self, thread: Executor, count_max: int = LOOKUPS_MAX, wait_s: float = LOOKUP_WAIT_S
    ) -> None:
        self._thread = thread
        self._count_max = count_max
        self._wait_s = wait_s
        self._loop = asyncio.get_running_loop()
        self._queue = FairQueue[_Queued]()
        self._has_work = asyncio.Event()

    def submit(self, caller: str | None, lookup: Lookup, done: Done) -> None:
        """Queue a lookup. If it is shed, its response is `Overloaded`."""
        queued = _Queued(lookup, done, self._loop.time() + self._wait_s)
        self._queue.put(caller, queued, max(lookup.rows, 1))
        if len(self._queue) > self._count_max:
            self._queue.shed().done(Overloaded())
        self._has_work.set()

    async def run(self) -> None:
        """Run the queued lookups until cancelled."""
        while True:
            await self._has_work.wait()
            self._has_work.clear()
            while group := self._queue.take(_GROUP_ROWS):
                now_s = self._loop.time()
                outcomes = await self._loop.run_in_executor(self._thread, _run_all, group, now_s)
                for queued, outcome in zip(group, outcomes, strict=True):
                    queued.done(outcome)


def _run_all(group: list[_Queued], now_s: float) -> list[Response | Exception]:
    outcomes: list[Response | Exception] = []
    for queued in group:
        try:
            outcomes.append(queued.lookup.run() if now_s <= queued.until_s else Overloaded())
        except Exception as error:  # noqa: BLE001  # passed on, so that the others still run
            outcomes.append(error)
    return outcomes
