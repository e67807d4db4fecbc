"""The clock that timestamps a writer's events. It slews towards the wall clock and never steps.

A wall clock may briefly jump by an hour. Event timestamps never decrease, so every later event
would inherit that error. This clock instead runs at 0.5 to 1.5 times the rate of the monotonic
clock. A brief jump barely moves it, and it converges on a lasting one in twice the jump's size.
"""

import asyncio
import logging
import time  # noqa: TID251  # this module is the clock that others are given
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Final

_log = logging.getLogger(__name__)

_READ_EVERY_S: Final = 1.0
_OFFSET_MS_MAX: Final = 1_000
"""A larger offset from the wall clock is reported."""
_STOPWATCH: Final = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
"""On Linux, CLOCK_MONOTONIC stops while the machine is suspended."""


def _stopwatch_ns() -> int:
    return time.clock_gettime_ns(_STOPWATCH)


class Clock:
    """The source of event timestamps for all partitions of a writer process."""

    def __init__(
        self,
        stopwatch_ns: Callable[[], int] = _stopwatch_ns,
        wall_ns: Callable[[], int] = time.time_ns,
    ) -> None:
        self.stopwatch_ns = stopwatch_ns
        """A monotonic clock that keeps running while the process or its machine is paused."""
        self._wall_ns = wall_ns
        self._read_at_ns = stopwatch_ns()
        self._time_ns = wall_ns()
        """This clock's time when the stopwatch showed `_read_at_ns`, Unix ns."""
        self._newest_ms = 0
        """Latest timestamp in the journals that this process has started to lead, Unix ms."""
        self._is_wrong = False
        """Whether `report` last found an error."""

    def now_ms(self) -> int:
        """Return the timestamp for new events, Unix ms. It never decreases."""
        read_at_ns = self.stopwatch_ns()
        elapsed_ns = read_at_ns - self._read_at_ns
        # Follow the wall clock, but advance by 0.5 to 1.5 times the elapsed time.
        earliest_ns = self._time_ns + elapsed_ns // 2
        latest_ns = earliest_ns + elapsed_ns
        self._read_at_ns = read_at_ns
        self._time_ns = min(max(earliest_ns, self._wall_ns()), latest_ns)
        return self._time_ns // 1_000_000

    def read(self) -> tuple[int, int]:
        """Return the timestamp for new events and the wall clock's time, Unix ms."""
        return self.now_ms(), self._wall_ns() // 1_000_000

    def note_journal(self, newest_ms: int) -> None:
        """Record a journal's latest timestamp, which is a lower bound for its later events."""
        self._newest_ms = max(self._newest_ms, newest_ms)

    @property
    def error(self) -> str:
        """A message for the operator if new events get wrong timestamps; otherwise empty."""
        wall_ms = self._wall_ns() // 1_000_000
        offset_ms = max(self.now_ms(), self._newest_ms) - wall_ms
        if abs(offset_ms) <= _OFFSET_MS_MAX:
            return ""
        wall = datetime.fromtimestamp(wall_ms / 1_000, UTC).isoformat(timespec="seconds")
        is_ahead = offset_ms > 0
        direction = "ahead of" if is_ahead else "behind"
        remedy = "wait" if is_ahead else "restart the writer"
        return (
            f"New events are dated {abs(offset_ms) / 1_000:.1f} s {direction} the clock of their"
            f" writer's machine, which says {wall}. Check that clock. If it is right, {remedy}."
        )

    async def run(self) -> None:
        """Track the wall clock and log jumps, until cancelled."""
        while True:
            self.report()
            await asyncio.sleep(_READ_EVERY_S)  # noqa: TID251  # clock jumps have to be polled

    def report(self) -> None:
        """Log when timestamps become wrong, and when they are correct again."""
        error = self.error
        if error and not self._is_wrong:
            _log.warning("%s", error)
        elif self._is_wrong and not error:
            _log.info("Event timestamps are correct again")
        self._is_wrong = bool(error)
