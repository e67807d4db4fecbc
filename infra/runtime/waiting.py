"""Waits without polling: for a rising number, the first of several events, or more messages."""

import asyncio
from collections.abc import Awaitable
from typing import Final

PROGRESS_S: Final = 5.0
"""Time between two log lines while a long journal is read."""

_PASSES: Final = 3
"""Runs of the event loop in which messages gather for a frame."""


class Progress:
    """A number that only rises, and the tasks that wait for it."""

    def __init__(self, reached: int) -> None:
        self.reached = reached
        self._lowest = 0  # the lowest number that a task waits for
        self._waiting: dict[asyncio.Future[None], int] = {}

    def advance(self, number: int) -> None:
        """Set the number, and wake the tasks that waited for it or a lower one."""
        self.reached = number
        if not self._waiting or number < self._lowest:
            return
        for future in [future for future, wanted in self._waiting.items() if wanted <= number]:
            del self._waiting[future]
            if not future.done():
                future.set_result(None)
        self._lowest = min(self._waiting.values(), default=0)

    async def reach(self, number: int) -> None:
        """Return when a number is reached. The caller sets the timeout."""
        if number <= self.reached:
            return
        future = asyncio.get_running_loop().create_future()
        self._lowest = min(self._lowest, number) if self._waiting else number
        self._waiting[future] = number
        try:
            await future
        finally:
            self._waiting.pop(future, None)


def progress_bar(done: int, whole: int) -> str:
    """Return a bar for the log, such as `[####------] 43 %`."""
    percent = min(100 * done // whole, 100)
    return f"[{'#' * (percent // 10):-<10}] {percent} %"


async def first_of(*waits: Awaitable[object], timeout_s: float | None = None) -> None:
    """Return when one of the waits is over, or after the timeout, and cancel the others."""
    tasks = [asyncio.ensure_future(wait) for wait in waits]
    try:
        await asyncio.wait(tasks, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def let_more_arrive() -> None:
    """Let the event loop run a few times, so that what arrives meanwhile shares the next frame.

    Each frame costs the services as much CPU time as several transfers in it. A process with little
    to do is delayed by microseconds.
    """
    for _ in range(_PASSES):
        await asyncio.sleep(0)
