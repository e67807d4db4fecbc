"""The export of spans to a collector that misbehaves."""

import subprocess
import sys
from collections.abc import Iterator

import pytest

from proxy.responses.timing import Timing
from proxy.traces.otlp import SpanExporter
from proxy.traces.sampling import Trace
from tests.support.collector import Collector, attributes_of, run_collector

pytestmark = [pytest.mark.server, pytest.mark.slow]

QUEUED, BATCH = 20, 5


@pytest.fixture
def collector(monkeypatch: pytest.MonkeyPatch) -> Iterator[Collector]:
    with run_collector() as running:
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_ENDPOINT", running.url)
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_TIMEOUT", "3600")
        monkeypatch.setenv("OTEL_EXPORTER_OTLP_HEADERS", "a malformed secret")
        monkeypatch.setenv("OTEL_BSP_SCHEDULE_DELAY", "3600000")
        monkeypatch.setenv("OTEL_BSP_MAX_QUEUE_SIZE", str(QUEUED))
        monkeypatch.setenv("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", str(BATCH))
        yield running


def export(exporter: SpanExporter, numbers: range) -> None:
    for number in numbers:
        exporter.export(Trace(number, 1, "malformed secret", Timing(int, 0), "GET", status=200))


def test_a_collector_that_hangs_costs_bounded_memory_and_one_log_line(
    collector: Collector, caplog: pytest.LogCaptureFixture
) -> None:
    collector.is_responding.clear()
    exporter = SpanExporter("proxy-1")
    export(exporter, range(1, BATCH + 1))
    collector.wait(lambda: collector.spans)
    export(exporter, range(100, 1_000))
    collector.is_responding.set()
    collector.wait(lambda: collector.trace(f"{999:032x}"))
    exporter.close()
    assert len(collector.spans) == BATCH + QUEUED
    (line,) = caplog.messages
    assert "Queue full" in line


def test_a_collector_that_hangs_does_not_keep_the_proxy_from_stopping(collector: Collector) -> None:
    collector.is_responding.clear()
    exporter = SpanExporter("proxy-1")
    export(exporter, range(1, 2))
    exporter.close()
    collector.wait(lambda: collector.spans)


def test_a_collector_that_rejects_spans_is_logged_once(
    collector: Collector, caplog: pytest.LogCaptureFixture
) -> None:
    collector.status = 401
    exporter = SpanExporter("proxy-1")
    export(exporter, range(1, 3 * BATCH + 1))
    collector.wait(lambda: len(collector.spans) == 3 * BATCH)
    exporter.close()
    (line,) = caplog.messages
    assert "401" in line
    assert "secret" not in line


@pytest.mark.parametrize(
    ("name", "value"),
    [("HEADERS", "authorization=hunter2%0Ax"), ("TRACES_ENDPOINT", "http://me:hunter2/x@host")],
)
@pytest.mark.usefixtures("collector")
def test_a_malformed_credential_is_not_logged(
    name: str, value: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setenv(f"OTEL_EXPORTER_OTLP_{name}", value)
    exporter = SpanExporter("proxy-1")
    export(exporter, range(1, 2))
    exporter._processor.force_flush()  # noqa: SLF001  # unlike `close`, it has no deadline
    exporter.close()
    assert "Spans may be lost" in caplog.text
    assert "hunter2" not in caplog.text


def test_a_failure_and_a_missing_result_are_errors_without_stages(collector: Collector) -> None:
    timing = Timing(lambda: 2_000, 1_000)
    timing.begin(0)  # never sent
    trip = timing.begin(3)
    assert trip is not None
    trip.sent(1)
    exporter = SpanExporter("proxy-1")
    exporter.export(Trace(1, None, "", timing, "POST", "/a", status=503, ended_us=5_000))
    exporter.close()
    collector.wait(lambda: collector.spans)
    server, wallet = collector.spans
    assert attributes_of(server)["error.type"] == "503"
    assert server.status.code == wallet.status.code == server.status.STATUS_CODE_ERROR
    assert (wallet.start_time_unix_nano, wallet.end_time_unix_nano) == (2_000_000, 5_000_000)


def test_a_proxy_without_traces_does_not_import_opentelemetry() -> None:
    program = (
        "import sys, proxy.bootstrap; proxy.bootstrap.read_proxy_settings({});"
        " assert 'opentelemetry' not in sys.modules"
    )
    subprocess.run([sys.executable, "-c", program], check=True)
