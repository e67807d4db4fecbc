"""The tables of `bench.fairness`."""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from bench.loads.wrk import LoadResult

FAIRNESS_HEAD: Final = (
    "the heavy client reads",
    "served/s",
    "failed/s",
    "the other client's",
    "p50 ms",
    "p99 ms",
    "max ms",
    "503 or 504",
)
FLOODS_HEAD: Final = ("the flood", "the other client's transfers/s", "ratio to the control")


class Sample(NamedTuple):
    """The outcome of one request."""

    status: int
    ms: float


@dataclass(frozen=True)
class Impact:
    """How one kind of the other client's requests fared beside one of the heavy client's reads."""

    heavy_read: str
    served_per_second: float
    failed_per_second: float
    kind: str
    requests: int
    p50_ms: float
    p99_ms: float
    max_ms: float
    unanswered: int
    """Responses with status 503 or 504."""


def impact_of(heavy_read: str, heavy: LoadResult, kind: str, samples: Sequence[Sample]) -> Impact:
    """Summarise the other client's samples, with nearest-rank percentiles."""
    times = sorted(each.ms for each in samples)
    p50, p99, most = (times[math.ceil(len(times) * at / 100) - 1] for at in (50, 99, 100))
    unanswered = sum(each.status in {503, 504} for each in samples)
    served, failed = heavy.successes / heavy.seconds, heavy.failures / heavy.seconds
    return Impact(heavy_read, served, failed, kind, len(times), p50, p99, most, unanswered)


def fairness_row(impact: Impact) -> tuple[str, ...]:
    """Return the texts under FAIRNESS_HEAD."""
    return (
        impact.heavy_read,
        f"{impact.served_per_second:,.0f}",
        f"{impact.failed_per_second:,.0f}",
        impact.kind,
        *(f"{ms:,.0f}" for ms in (impact.p50_ms, impact.p99_ms, impact.max_ms)),
        f"{impact.unanswered} of {impact.requests}",
    )


@dataclass(frozen=True)
class FloodImpact:
    """The rate of the other client's consecutive transfers beside one flood."""

    flood: str
    connections: int
    transfers_per_second: float


def flood_rows(impacts: Sequence[FloodImpact]) -> list[tuple[str, ...]]:
    """Return the texts under FLOODS_HEAD. The first flood on as many connections is the control."""
    controls: dict[int, float] = {}
    rows: list[tuple[str, ...]] = []
    for impact in impacts:
        rate = impact.transfers_per_second
        control = controls.setdefault(impact.connections, rate)
        rows.append((impact.flood, f"{rate:,.0f}", f"{rate / control:.2f}"))
    return rows
