"""Waiting without polling: for a counter, the first of several events, or more messages."""

import asyncio
from collections.abc import Coroutine
from typing import Any, Final

from infra.fail_stop import spawn

PROGRESS_S: Final = 5.0
"""Interval between progress log lines during a long journal replay."""

_PASSES: Final = 3
"""Event loop iterations during which messages accumulate for one frame."""


class Progress:
    """A monotonic counter that tasks can wait on."""

    def __init__(self, reached: int) -> None:
        self.reached = reached
        self._waiting: dict[asyncio.Future[None], int] = {}
        """The number that each waiting task waits for."""
        self._lowest = 0
        """No task waits for less, so most advances need not look at `_waiting`."""

    def advance(self, number: int) -> None:
        """Set the counter, and wake the tasks that wait for this value or a lower one."""
        self.reached = number
        if not self._waiting or number < self._lowest:
            return
        due = [future for future, wanted in self._waiting.items() if wanted <= number]
        for future in due:
            del self._waiting[future]
            if not future.done():
                future.set_result(None)
        self._lowest = min(self._waiting.values(), default=0)

    async def reach(self, number: int) -> None:
        """Wait until the counter reaches `number`. The caller applies any timeout."""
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
    bar = ("#" * (percent // 10)).ljust(10, "-")
    return f"[{bar}] {percent} %"


async def first_of(
    *waits: asyncio.Task[Any] | Coroutine[Any, Any, Any], timeout_s: float | None = None
) -> None:
    """Wait until one of `waits` ends or the timeout expires, then cancel the rest.

    A coroutine must not raise. The outcome of a task is left to the caller.
    """
    tasks = [wait if isinstance(wait, asyncio.Task) else spawn(wait) for wait in waits]
    try:
        await asyncio.wait(tasks, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


async def yield_for_group_commit() -> None:
    """Yield to the event loop a few times, so that messages arriving now share the next frame.

    A frame costs the services as much CPU time as several of its transfers. On an idle process the
    delay is microseconds.
    """
    for _ in range(_PASSES):
        await asyncio.sleep(0)
