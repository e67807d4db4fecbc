"""Transfer throughput and latency, counted by each proxy for `/metrics` and the console.

The counters are monotonic, so the difference between two samples covers that interval.
"""

from collections.abc import Mapping, Sequence
from typing import Annotated, Final, TypedDict

import numpy as np
from msgspec import Meta
from numpy.typing import NDArray

from contracts.histogram import BOUNDS_US, Histogram
from contracts.messages.batches import COMPLETED
from contracts.messages.status import ProxyStatus
from contracts.rejections import Rejection
from proxy.problems import BY_REJECTION
from proxy.responses.outcomes import PENDING, Codes


class TransferMetrics:
    """Counters of the transfer outcomes that one process has returned since it started."""

    def __init__(self) -> None:
        self.completed = 0
        self.rejections = dict.fromkeys(BY_REJECTION, 0)
        self.pending = 0
        """Transfers whose outcome was not known in time."""
        self.failed = 0
        """Transfers that could not be sent to a writer."""
        self.latency = Histogram()
        """Time from receiving a transfer to knowing that it was completed or rejected."""

    @property
    def rejected(self) -> int:
        """Rejected transfers, for whatever reason."""
        return sum(self.rejections.values())

    def record(self, elapsed_s: float, rejection: Rejection | None, count: int = 1) -> None:
        """Count transfers with the same outcome."""
        self.latency.observe(1e6 * elapsed_s, count)
        if rejection is None:
            self.completed += count
        else:
            self.rejections[rejection] = self.rejections.get(rejection, 0) + count

    def record_batch(self, elapsed_s: float, codes: Codes) -> None:
        """Count each transfer of a batch."""
        others = codes[codes != COMPLETED]
        self.record(elapsed_s, None, len(codes) - len(others))
        if len(others):
            counts = np.bincount(others)
            for code in np.flatnonzero(counts).tolist():
                if code == PENDING:
                    self.pending += int(counts[code])
                else:
                    self.record(elapsed_s, Rejection(code), int(counts[code]))


_Latency = Annotated[
    float | None,
    Meta(
        description=(
            "Milliseconds from receiving a transfer to knowing its outcome, rounded up by at most"
            " 19 %. null if there were no transfers."
        )
    ),
]


_SHORTEST_MS: Final = 900
"""Shortest sampling interval. An earlier call returns the previous summary."""
_LONGEST_MS: Final = 10_000
"""Longest sampling interval. An older sample is too stale to describe the present."""


class MetricsSummary(TypedDict):
    """Throughput and latency of all proxies over roughly the last second."""

    interval_ms: Annotated[int, Meta(description="Length of the sampling interval.")]
    proxies: Annotated[int, Meta(description="Number of proxy processes sampled.")]
    completed_per_s: Annotated[float, Meta(description="Completed transfers per second.")]
    rejected_per_s: Annotated[float, Meta(description="Rejected transfers per second.")]
    latency_p50_ms: _Latency
    latency_p99_ms: _Latency


class MetricsSampler:
    """Computes rates and percentiles from successive samples of all proxies' counters."""

    def __init__(self) -> None:
        self._before: Mapping[str, ProxyStatus] = {}
        self._before_ms = -_LONGEST_MS
        self._newest: MetricsSummary | None = None

    def measure(self, proxies: Sequence[ProxyStatus], now_ms: int) -> MetricsSummary | None:
        """Return the metrics since the previous sample, or None if there is no recent one.

        A new process is included from the next sample on.
        """
        interval_ms = now_ms - self._before_ms
        if not 0 <= interval_ms < _SHORTEST_MS:
            self._newest = self._measured(proxies, now_ms, interval_ms)
        return self._newest

    def _measured(
        self, proxies: Sequence[ProxyStatus], now_ms: int, interval_ms: int
    ) -> MetricsSummary | None:
        before = self._before
        self._before, self._before_ms = {proxy.id: proxy for proxy in proxies}, now_ms
        pairs = [(before[proxy.id], proxy) for proxy in proxies if proxy.id in before]
        if not pairs or not 0 < interval_ms <= _LONGEST_MS:
            return None
        growth = [np.subtract(new.latency.counts, old.latency.counts) for old, new in pairs]
        cumulative = np.cumsum(np.sum(growth, axis=0))
        completed = sum(new.completed - old.completed for old, new in pairs)
        rejected = sum(new.rejected - old.rejected for old, new in pairs)
        return {
            "interval_ms": interval_ms,
            "proxies": len(pairs),
            "completed_per_s": round(completed * 1_000 / interval_ms, 1),
            "rejected_per_s": round(rejected * 1_000 / interval_ms, 1),
            "latency_p50_ms": _latency_ms(cumulative, 50),
            "latency_p99_ms": _latency_ms(cumulative, 99),
        }


def _latency_ms(cumulative: NDArray[np.int64], percent: int) -> float | None:
    """Return the upper bound of the bucket that contains the given percentile.

    `cumulative` holds the cumulative count of each bucket.
    """
    if not cumulative[-1]:
        return None
    index = int(np.searchsorted(cumulative, cumulative[-1] * percent / 100))
    return BOUNDS_US[min(index, len(BOUNDS_US) - 1)] / 1_000
