"""The backup service's metrics."""

from collections.abc import Callable
from typing import Final

from prometheus_client import (
    CollectorRegistry,
    Counter,
    Gauge,
)

from infra.runtime.wall_clock import unix_ms

LAG_METRIC: Final = "ewallet_backup_lag_seconds"
LAG_SUMMARY: Final = (
    "Time since the backup was last complete, or since the service started if it knows no cut."
)
FAILURES_METRIC: Final = "ewallet_backup_failures_total"
FAILURES_SUMMARY: Final = "Failed attempts, by `operation`. The service's log has the reason."

_HEALTHY_LAG_S_MAX: Final = 60


class BackupMetrics:
    """What a backup service measures."""

    def __init__(self, covered_ms: Callable[[], int]) -> None:
        """`covered_ms` returns `CutWriter.covered_ms`."""
        self._covered_ms = covered_ms
        self.missing_parts: int | None = None
        """The number of holes, or None before the first look for them."""
        self._started_ms = unix_ms()
        self.registry = CollectorRegistry()
        self.failures = Counter(
            FAILURES_METRIC, FAILURES_SUMMARY, ["operation"], registry=self.registry
        )
        Gauge(LAG_METRIC, LAG_SUMMARY, registry=self.registry).set_function(self.lag_s)

    @property
    def is_healthy(self) -> bool:
        """Whether the backup is recent and has no known holes."""
        is_current = self._covered_ms() > 0 and self.lag_s() <= _HEALTHY_LAG_S_MAX
        return is_current and self.missing_parts == 0

    def lag_s(self) -> float:
        """Return the value of LAG_METRIC."""
        return max(unix_ms() - (self._covered_ms() or self._started_ms), 0) / 1_000
