"""A histogram of durations, with the same buckets in every process."""

from bisect import bisect_left
from typing import Annotated, Final

from msgspec import Meta, Struct, field

BOUNDS_US: Final = tuple(round(250 * 2 ** (step / 4)) for step in range(73))
"""Upper bounds of the buckets, from 0.25 ms to 65 s, each 19 % above the previous one. An overflow
bucket holds everything above them.
"""

BUCKETS: Final = len(BOUNDS_US) + 1

Count = Annotated[int, Meta(ge=0, le=2**63 - 1)]


class Histogram(Struct):
    """Durations since a process started. It keeps plain numbers, so an observation is cheap."""

    counts: Annotated[list[Count], Meta(min_length=BUCKETS, max_length=BUCKETS)] = field(
        default_factory=lambda: [0] * BUCKETS
    )
    """Observations per bucket, not cumulative."""
    sum_us: Annotated[float, Meta(ge=0)] = 0.0

    def observe(self, duration_us: float, count: int = 1) -> None:
        """Add a duration `count` times. A negative one, from clocks that disagree, counts as 0."""
        self.counts[bisect_left(BOUNDS_US, duration_us)] += count
        if duration_us > 0:
            self.sum_us += duration_us * count
