"""A proxy's estimate of the journals' clocks, from which it derives the deadlines of commands.

A writer checks a deadline against its journal's clock, so no promise depends on this estimate. If
it is behind, commands are dropped and resent. If it is ahead, clients wait longer for `final_at`,
and a provisional rejection may become a `202`.

The estimate is this machine's wall clock, corrected by the leaders' status reports, so that a proxy
whose clock is wrong can still pay. Each partition has its own correction, because one journal's
clock may be far ahead of another's.
"""

from collections.abc import Callable, Iterable
from operator import attrgetter

from contracts.limits import FENCE_MS
from contracts.messages.results import Result
from contracts.messages.status import WriterStatus


class JournalClocks:
    """The present time of each partition's journal."""

    def __init__(self, wall_ms: Callable[[], int]) -> None:
        self.wall_ms = wall_ms
        """Reads this machine's wall clock, Unix ms."""
        self._offsets_ms: dict[int, int] = {}
        """By partition, the journal's clock minus the wall clock."""

    def observe(self, writers: Iterable[WriterStatus], requested_ms: int) -> None:
        """Adopt the clocks in the responses to a request that was sent at `requested_ms`."""
        received_ms = self.wall_ms()
        reports = [report for writer in writers for report in writer.partitions]
        # Later epochs come last, and overwrite the reports of deposed leaders.
        for report in sorted(reports, key=attrgetter("epoch")):
            if not report.now_ms:  # a writer of 2.1, whose reports would never correct an offset
                self._offsets_ms.pop(report.partition, None)
                continue
            # The report was made between the two readings, so only a time outside them is skew.
            nearest_ms = min(max(report.now_ms, requested_ms), received_ms)
            self._offsets_ms[report.partition] = report.now_ms - nearest_ms

    def now_ms(self, partition: int) -> int:
        """Return the timestamp that an event of this partition would get now, Unix ms."""
        return self.wall_ms() + self._offsets_ms.get(partition, 0)


def is_fenced(rejection: Result, final_at_ms: int) -> bool:
    """Return whether a provisional rejection's fence lasts until every copy has expired.

    `final_at_ms` is the latest deadline of the request's copies. See `writer.core.fencing`.
    """
    if rejection.duplicate:
        return True  # a recorded outcome holds for ever
    return final_at_ms <= rejection.at_ms + FENCE_MS
