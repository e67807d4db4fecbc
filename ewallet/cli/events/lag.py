"""The metric that shows how far `ewallet webhooks` is behind the feed."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from typing import Final

from prometheus_client import CollectorRegistry, Gauge, start_http_server

from ewallet.cli.events.cursor import UnrecoverableExit

LAG_METRIC: Final = "ewallet_webhook_lag_seconds"
LAG_SUMMARY: Final = "Age of the event that is being delivered, or 0 if none is waiting."


class Lag:
    """How far a relay is behind. Times are Unix seconds."""

    def __init__(self, now_s: float) -> None:
        self._behind_since_s: float | None = None
        self._last_page_s = now_s

    def note_event(self, at: str) -> None:
        """Note that the event with this RFC 3339 timestamp is next."""
        self._behind_since_s = datetime.fromisoformat(at).timestamp()

    def note_page(self, now_s: float, *, has_more: bool) -> None:
        """Note that a page has been handled."""
        self._last_page_s = now_s
        if not has_more:
            self._behind_since_s = None

    def note_outage(self) -> None:
        """Note that the feed can't be read, so events may be waiting since its last page."""
        self._behind_since_s = self._behind_since_s or self._last_page_s

    def seconds(self, now_s: float) -> float:
        """Return the lag."""
        return max(now_s - (self._behind_since_s or now_s), 0)


@contextmanager
def serve_lag(lag: Lag, host: str, port: int) -> Iterator[None]:
    """Serve the lag to Prometheus, from a thread.

    Raise UnrecoverableExit if the address can't be bound.
    """
    registry = CollectorRegistry()
    Gauge(LAG_METRIC, LAG_SUMMARY, registry=registry).set_function(lambda: lag.seconds(time.time()))
    try:
        server, _ = start_http_server(port, host, registry)
    except OSError as error:
        raise UnrecoverableExit(
            f"Metrics can't be served at {host}:{port}: {error.strerror}. Name another"
            " --metrics-host or --metrics-port."
        ) from error
    try:
        yield
    finally:
        server.shutdown()
        server.server_close()
