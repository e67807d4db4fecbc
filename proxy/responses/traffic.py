"""Transfer throughput and latency, counted by each proxy for `/metrics` and the console.

The counters are monotonic, so the difference between two samples covers that interval.
"""

from collections.abc import Mapping, Sequence
from typing import Annotated, Final, NamedTuple, TypedDict

import numpy as np
from msgspec import Meta

from contracts.arrays import Numbers
from contracts.histogram import BOUNDS_US, BUCKETS, Histogram
from contracts.messages.batches import COMPLETED, Codes
from contracts.messages.status import ProxyStatus
from contracts.rejections import Rejection
from proxy.problems import BY_REJECTION
from proxy.responses.outcomes import PENDING


class TransferMetrics:
    """Counters of the transfer outcomes that one process has returned since it started."""

    def __init__(self) -> None:
        self.completed = 0
        self.rejections = dict.fromkeys(BY_REJECTION, 0)
        """Rejected transfers by reason."""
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
        """Count transfers with the same outcome. `rejection` is None if they completed."""
        self.latency.observe(1e6 * elapsed_s, count)
        if rejection is None:
            self.completed += count
        else:
            self.rejections[rejection] = self.rejections.get(rejection, 0) + count

    def record_batch(self, elapsed_s: float, codes: Codes) -> None:
        """Count each transfer of a batch, given the outcome code of each."""
        other_codes = codes[codes != COMPLETED]
        completed_count = len(codes) - len(other_codes)
        self.record(elapsed_s, None, completed_count)
        if len(other_codes) == 0:
            return
        for code, count in _counts_by_code(other_codes).items():
            if code == PENDING:
                self.pending += count
            else:
                self.record(elapsed_s, Rejection(code), count)


def _counts_by_code(codes: Codes) -> dict[int, int]:
    """Return how often each code occurs.

    >>> _counts_by_code(np.array([7, 3, 7]))
    {3: 1, 7: 2}
    """
    counts = np.bincount(codes)  # indexed by code
    occurring_codes = np.flatnonzero(counts).tolist()
    return {code: int(counts[code]) for code in occurring_codes}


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


class _Samples(NamedTuple):
    """The counters of one proxy at the start and at the end of an interval."""

    old: ProxyStatus
    new: ProxyStatus


class MetricsSampler:
    """Computes rates and percentiles from successive samples of all proxies' counters."""

    def __init__(self) -> None:
        self._sample: Mapping[str, ProxyStatus] = {}
        """The latest sample, by proxy id."""
        self._sampled_at_ms = -_LONGEST_MS
        self._summary: MetricsSummary | None = None
        """The summary of the interval that ended with the latest sample."""

    def measure(self, proxies: Sequence[ProxyStatus], now_ms: int) -> MetricsSummary | None:
        """Return the metrics since the previous sample, or None if there is no recent one.

        A new process is included from the next sample on.
        """
        interval_ms = now_ms - self._sampled_at_ms  # negative if the clock was set back
        if 0 <= interval_ms < _SHORTEST_MS:
            return self._summary

        previous = self._sample
        self._sample = {proxy.id: proxy for proxy in proxies}
        self._sampled_at_ms = now_ms
        samples = [_Samples(previous[new.id], new) for new in proxies if new.id in previous]
        if samples and 0 < interval_ms <= _LONGEST_MS:
            self._summary = _summary_of(samples, interval_ms)
        else:
            self._summary = None
        return self._summary


def _summary_of(samples: Sequence[_Samples], interval_ms: int) -> MetricsSummary:
    """Add up how much each proxy's counters grew in an interval."""
    completed = 0
    rejected = 0
    bucket_counts = np.zeros(BUCKETS, np.int64)
    for old, new in samples:
        completed += new.completed - old.completed
        rejected += new.rejected - old.rejected
        bucket_counts += np.subtract(new.latency.counts, old.latency.counts)
    cumulative_counts = np.cumsum(bucket_counts)
    return {
        "interval_ms": interval_ms,
        "proxies": len(samples),
        "completed_per_s": round(completed * 1_000 / interval_ms, 1),
        "rejected_per_s": round(rejected * 1_000 / interval_ms, 1),
        "latency_p50_ms": _latency_ms(cumulative_counts, 50),
        "latency_p99_ms": _latency_ms(cumulative_counts, 99),
    }


def _latency_ms(cumulative_counts: Numbers, percent: int) -> float | None:
    """Return the upper bound of the bucket that contains a percentile; None without transfers.

    `cumulative_counts` has, for each bucket of a `Histogram`, the transfers in that bucket and all
    faster ones. Here the median of ten transfers is in the second bucket, which ends at 297 µs:

    >>> _latency_ms(np.array([2, 9, 10]), 50)
    0.297
    """
    total = cumulative_counts[-1]
    if total == 0:
        return None
    rank = total * percent / 100
    bucket = int(np.searchsorted(cumulative_counts, rank))  # the first whose count reaches the rank
    last_bounded_bucket = len(BOUNDS_US) - 1  # the overflow bucket after it has no upper bound
    return BOUNDS_US[min(bucket, last_bounded_bucket)] / 1_000
