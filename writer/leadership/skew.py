"""Detects a writer whose clock is ahead of NATS's, so that it does not lead.

The hybrid logical clock would carry its time to every partition, and a journal's time never runs
backwards. A clock that is behind does no such harm.
"""

from collections.abc import Callable
from typing import Final

AHEAD_MS_MAX: Final = 2_000

Reading = tuple[int, int]
"""A writer's event clock and its machine's wall clock, Unix ms."""


class SkewMonitor:
    """Compares the clocks with the time at which NATS stores each lease renewal."""

    def __init__(self, read: Callable[[], Reading]) -> None:
        self.read = read
        self.ahead_ms = 0
        """How far the event clock is ahead of NATS's; 0 while that is tolerable."""
        self.offset_ms = 0
        """The wall clock minus NATS's, as far as the renewal's round trip can't explain it."""

    def compare(self, sent: Reading, stored_ms: int) -> None:
        """Take the reading from before a renewal was sent, and NATS's timestamp for it.

        Delays only make the clocks look slower, so they cause no false alarm. If the wall clock
        agrees with NATS, both were set back together, as on a single machine. The event clock is
        then only slewing towards them from a time that the journals already have. A step back that
        is shorter than the renewal's round trip goes unnoticed, and can cause a brief false alarm.
        """
        (event_ms, wall_ms), received_ms = sent, self.read()[1]
        if received_ms < wall_ms:
            return  # the clock was set back in between, so neither reading is comparable
        self.offset_ms = max(wall_ms - stored_ms, 0) + min(received_ms - stored_ms, 0)
        if event_ms - stored_ms <= AHEAD_MS_MAX:
            self.ahead_ms = 0
        elif self.ahead_ms or wall_ms - stored_ms > AHEAD_MS_MAX:
            self.ahead_ms = event_ms - stored_ms
