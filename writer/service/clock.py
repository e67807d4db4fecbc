"""The clock of a writer process: it tells when events happen.

A wall clock may jump by an hour for a moment. Events can't go back in time, so all later ones would
keep the wrong hour. This clock therefore follows the wall clock slowly: it runs between half and
one and a half times as fast as a stopwatch. A short jump hardly moves it. After a lasting jump it
is right again after twice the length of the jump.
"""

import asyncio
import logging
import time  # noqa: TID251  # this module is the clock that others are given
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Final

_log = logging.getLogger(__name__)

_READ_EVERY_S: Final = 1.0
_OFF_MS_MAX: Final = 1_000
"""A larger difference to the wall clock is reported."""
_STOPWATCH: Final = getattr(time, "CLOCK_BOOTTIME", time.CLOCK_MONOTONIC)
"""On Linux, CLOCK_MONOTONIC stops while the machine is suspended."""


def _stopwatch_ns() -> int:
    return time.clock_gettime_ns(_STOPWATCH)


class Clock:
    """Tells all partitions of a writer process the time of new events."""

    def __init__(
        self,
        stopwatch_ns: Callable[[], int] = _stopwatch_ns,
        wall_ns: Callable[[], int] = time.time_ns,
    ) -> None:
        self._stopwatch_ns = stopwatch_ns
        self._wall_ns = wall_ns
        self._read_at_ns = stopwatch_ns()
        self._time_ns = wall_ns()
        self._newest_ms = 0
        """Time of the newest event in the journals that this process has begun to lead, Unix ms."""
        self._is_wrong = False

    def now_ms(self) -> int:
        """Return the time for events that happen now, Unix ms. It never runs backwards."""
        read_at_ns = self._stopwatch_ns()
        passed_ns = read_at_ns - self._read_at_ns
        earliest_ns = self._time_ns + passed_ns // 2
        latest_ns = earliest_ns + passed_ns
        self._read_at_ns = read_at_ns
        self._time_ns = min(max(earliest_ns, self._wall_ns()), latest_ns)
        return self._time_ns // 1_000_000

    def note_journal(self, newest_ms: int) -> None:
        """Note the time of a journal's newest event: later events are not earlier than that."""
        self._newest_ms = max(self._newest_ms, newest_ms)

    @property
    def fault(self) -> str:
        """Return a sentence for an operator if new events carry a wrong time, else nothing."""
        wall_ms = self._wall_ns() // 1_000_000
        off_ms = max(self.now_ms(), self._newest_ms) - wall_ms
        if abs(off_ms) <= _OFF_MS_MAX:
            return ""
        wall = datetime.fromtimestamp(wall_ms / 1_000, UTC).isoformat(timespec="seconds")
        leg, cure = ("ahead of", "wait") if off_ms > 0 else ("behind", "restart the writer")
        return (
            f"New events are dated {abs(off_ms) / 1_000:.1f} s {leg} the clock of their writer's"
            f" machine, which says {wall}. Check that clock. If it is right, {cure}."
        )

    async def run(self) -> None:
        """Follow the wall clock and log jumps, until cancelled."""
        while True:
            self.report()
            await asyncio.sleep(_READ_EVERY_S)  # noqa: TID251  # a clock that jumps tells no one

    def report(self) -> None:
        """Log when new events begin to carry a wrong time, and when that is over."""
        fault = self.fault
        if fault and not self._is_wrong:
            _log.warning("%s", fault)
        elif self._is_wrong and not fault:
            _log.info("New events carry the right time again")
        self._is_wrong = bool(fault)
