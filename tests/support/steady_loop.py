"""An event loop whose clock excludes stalls of the machine.

Otherwise every timeout would expire after a stall, before the awaited responses are read.
"""

import asyncio
import selectors
import time
from typing import Final

_STEP_S: Final = 0.05
"""The longest single wait for events. Any time beyond twice this counts as a stall."""


class _Steps(selectors.DefaultSelector):
    """Waits for events, a step at a time."""

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        return super().select(_STEP_S if timeout is None else min(timeout, _STEP_S))


class SteadyLoop(asyncio.SelectorEventLoop):
    """The loop for all tests that don't use virtual time."""

    def __init__(self) -> None:
        self._now_s = self._read_s = time.monotonic()
        super().__init__(_Steps())

    def time(self) -> float:
        """Return the elapsed seconds, excluding stalls."""
        read_s = time.monotonic()
        self._now_s += min(read_s - self._read_s, 2 * _STEP_S)
        self._read_s = read_s
        return self._now_s
