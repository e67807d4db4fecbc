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
    """Compares the clocks with the time at which NATS stores each quorum probe."""

    def __init__(self, read: Callable[[], Reading]) -> None:
        self.read = read
        """Reads this writer's clocks."""
        self.ahead_ms = 0
        """How far the event clock is ahead of NATS's; 0 while that is tolerable."""
        self.offset_ms = 0
        """The wall clock minus NATS's, as far as the probe's round trip can't explain it."""

    def compare(self, sent: Reading, stored_ms: int) -> None:
        """Compare the reading from before a probe was sent with NATS's timestamp for it.

        Delays only make this writer's clocks look slower, so they cause no false alarm. But if the
        wall clock is set back by less than the probe's round trip, that goes unnoticed, and can
        cause a brief one.
        """
        sent_event_ms, sent_wall_ms = sent
        _, received_wall_ms = self.read()
        if received_wall_ms < sent_wall_ms:
            return  # the clock was set back in between, so neither reading is comparable

        # NATS stored the probe between the two readings, so only a time outside them is skew.
        if stored_ms < sent_wall_ms:
            self.offset_ms = sent_wall_ms - stored_ms
        elif stored_ms > received_wall_ms:
            self.offset_ms = received_wall_ms - stored_ms
        else:
            self.offset_ms = 0

        # An alarm begins only if the wall clock is ahead too. If it agrees with NATS, both were set
        # back together, as on a single machine. The event clock is then only slewing towards them,
        # from a time that the journals already have.
        event_ahead_ms = sent_event_ms - stored_ms
        is_wall_ahead = sent_wall_ms - stored_ms > AHEAD_MS_MAX
        if event_ahead_ms <= AHEAD_MS_MAX:
            self.ahead_ms = 0
        elif self.ahead_ms or is_wall_ahead:
            self.ahead_ms = event_ahead_ms
