"""Throughput and latency of transfers, counted by each proxy and added up for the console.

The counters only grow, so the difference of two readings tells what happened between them.
"""

from bisect import bisect_left
from collections.abc import Mapping, Sequence
from typing import Annotated, Final, TypedDict

import numpy as np
from msgspec import Meta
from numpy.typing import NDArray

from contracts.messages.status import ProxyStatus

LATENCY_BOUNDS_US: Final = tuple(round(250 * 2 ** (step / 4)) for step in range(73))
"""Upper bounds of the latency classes, from 0.25 ms to 65 s, each 19 % above the previous one. One
more class holds everything above them."""

_CLASSES: Final = len(LATENCY_BOUNDS_US) + 1


class TransferMetrics:
    """Counters of the transfers that one process has answered since its start."""

    def __init__(self) -> None:
        self.completed = self.rejected = 0
        self.latency_counts = [0] * _CLASSES

    def note(self, elapsed_s: float, *, completed: int, rejected: int) -> None:
        """Count transfers, with the time from reading them to knowing their outcome."""
        self.latency_counts[bisect_left(LATENCY_BOUNDS_US, 1e6 * elapsed_s)] += completed + rejected
        self.completed += completed
        self.rejected += rejected


_Latency = Annotated[
    float | None,
    Meta(
        description=(
            "Milliseconds from reading a transfer to knowing its outcome, rounded up by at most"
            " 19 %. null without any transfer."
        )
    ),
]


_SHORTEST_MS: Final = 900
"""Shortest time that is measured. A call that comes sooner gets the last answer again."""
_LONGEST_MS: Final = 10_000
"""Longest time that is measured. What happened before is no longer the present."""


class MetricsSummary(TypedDict):
    """Throughput and latency of all proxies in about the last second."""

    interval_ms: Annotated[int, Meta(description="Length of the time that is counted.")]
    proxies: Annotated[int, Meta(description="Number of proxy processes that were counted.")]
    completed_per_s: Annotated[float, Meta(description="Completed transfers per second.")]
    rejected_per_s: Annotated[float, Meta(description="Rejected transfers per second.")]
    latency_p50_ms: _Latency
    latency_p99_ms: _Latency


class MetricsSampler:
    """Compares the counters of all proxies with those of an earlier call."""

    def __init__(self) -> None:
        self._before: Mapping[str, ProxyStatus] = {}
        self._before_ms = -_LONGEST_MS
        self._newest: MetricsSummary | None = None

    def measure(self, proxies: Sequence[ProxyStatus], now_ms: int) -> MetricsSummary | None:
        """Return the metrics since an earlier call, or None if there was none lately.

        A new process counts from the next call on. A malformed report is ignored.
        """
        interval_ms = now_ms - self._before_ms
        if not 0 <= interval_ms < _SHORTEST_MS:
            self._newest = self._measured(proxies, now_ms, interval_ms)
        return self._newest

    def _measured(
        self, proxies: Sequence[ProxyStatus], now_ms: int, interval_ms: int
    ) -> MetricsSummary | None:
        proxies = [each for each in proxies if len(each.latency_counts) == _CLASSES]
        before = self._before
        self._before, self._before_ms = {each.id: each for each in proxies}, now_ms
        pairs = [(before[each.id], each) for each in proxies if each.id in before]
        if not pairs or not 0 < interval_ms <= _LONGEST_MS:
            return None
        growth = [np.subtract(new.latency_counts, old.latency_counts) for old, new in pairs]
        reached = np.cumsum(np.sum(growth, axis=0))
        completed = sum(new.completed - old.completed for old, new in pairs)
        rejected = sum(new.rejected - old.rejected for old, new in pairs)
        return {
            "interval_ms": interval_ms,
            "proxies": len(pairs),
            "completed_per_s": round(completed * 1_000 / interval_ms, 1),
            "rejected_per_s": round(rejected * 1_000 / interval_ms, 1),
            "latency_p50_ms": _latency_ms(reached, 50),
            "latency_p99_ms": _latency_ms(reached, 99),
        }


def _latency_ms(reached: NDArray[np.int64], percent: int) -> float | None:
    """Return the class bound below which this percentage of the latencies lies.

    `reached` has the number of latencies up to each class.
    """
    if not reached[-1]:
        return None
    place = int(np.searchsorted(reached, reached[-1] * percent / 100))
    return LATENCY_BOUNDS_US[min(place, len(LATENCY_BOUNDS_US) - 1)] / 1_000
