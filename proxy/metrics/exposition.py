"""Renders a scrape in Prometheus's text format, with a custom collector of prometheus-client."""

from collections.abc import Iterator
from itertools import accumulate
from typing import Final

from prometheus_client import generate_latest
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)

from contracts.histogram import BOUNDS_US, Histogram
from proxy.metrics.families import FAMILIES, Family
from proxy.metrics.samples import Scrape

CONTENT_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"

_THINNING: Final = 4
"""Every fourth bucket is exposed, so each bound is twice the previous one."""
_BOUNDS: Final = [str(bound_us / 1e6) for bound_us in BOUNDS_US[::_THINNING]]


def render(scrape: Scrape) -> bytes:
    """Return all metric families as text."""
    return generate_latest(_Collector(scrape))


class _Collector:
    def __init__(self, scrape: Scrape) -> None:
        self._scrape = scrape

    def collect(self) -> Iterator[Metric]:
        for family in FAMILIES:
            yield _metric(family, self._scrape)


def _metric(family: Family, scrape: Scrape) -> Metric:
    # Several writers report the same NATS server, and a series may occur only once.
    series = sorted(dict(family.samples(scrape)).items())
    if family.kind == "histogram":
        histograms = HistogramMetricFamily(family.name, family.summary, labels=family.labels)
        for labels, value in series:
            assert isinstance(value, Histogram)
            counts = list(accumulate(value.counts))
            buckets = [*zip(_BOUNDS, counts[::_THINNING], strict=True), ("+Inf", counts[-1])]
            histograms.add_metric(labels, buckets, value.sum_us / 1e6)
        return histograms
    kind = CounterMetricFamily if family.kind == "counter" else GaugeMetricFamily
    numbers = kind(family.name, family.summary, labels=family.labels)
    for labels, value in series:
        assert not isinstance(value, Histogram)
        numbers.add_metric(labels, value)
    return numbers
