"""A backup service's /metrics and /health."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from http import HTTPStatus
from typing import Final

from aiohttp import web
from prometheus_client import (
    CONTENT_TYPE_LATEST,
    CollectorRegistry,
    Counter,
    Gauge,
    generate_latest,
)

from infra.runtime.process import FatalError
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
        self._started_ms = unix_ms()
        self._registry = CollectorRegistry()
        self.failures = Counter(
            FAILURES_METRIC, FAILURES_SUMMARY, ["operation"], registry=self._registry
        )
        Gauge(LAG_METRIC, LAG_SUMMARY, registry=self._registry).set_function(self._lag_s)

    @asynccontextmanager
    async def served(self, host: str, port: int) -> AsyncIterator[None]:
        """Serve them over HTTP. Raise FatalError."""
        app = web.Application()
        app.add_routes([web.get("/metrics", self._metrics), web.get("/health", self._health)])
        runner = web.AppRunner(app, access_log=None)
        await runner.setup()
        try:
            await web.TCPSite(runner, host, port).start()
        except OSError as error:
            raise FatalError(
                f"Metrics can't be served at {host}:{port}: {error.strerror}. Name another"
                " --metrics-host or --metrics-port."
            ) from error
        else:
            yield
        finally:
            await runner.cleanup()

    def _lag_s(self) -> float:
        return max(unix_ms() - (self._covered_ms() or self._started_ms), 0) / 1_000

    async def _metrics(self, _request: web.Request) -> web.Response:
        body = generate_latest(self._registry)
        return web.Response(body=body, headers={"Content-Type": CONTENT_TYPE_LATEST})

    async def _health(self, _request: web.Request) -> web.Response:
        lag_s = self._lag_s()
        is_healthy = self._covered_ms() > 0 and lag_s <= _HEALTHY_LAG_S_MAX
        status = HTTPStatus.OK if is_healthy else HTTPStatus.SERVICE_UNAVAILABLE
        return web.json_response({"lag_seconds": lag_s}, status=status)
