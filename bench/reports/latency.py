"""The table and the plot of `bench.latency`."""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import median
from typing import Final

from bench.loads.schedule import P99_MS_MAX, Latencies
from bench.reports.comparison import PEER
from bench.reports.plot import Curve, curve_plot

LATENCY_HEAD: Final = (
    "system",
    "round",
    "per second",
    "for s",
    "p50 ms",
    "p99 ms",
    "max ms",
    "flushes",
    "snapshots",
    "sustained",
    "ratio",
)


@dataclass(frozen=True)
class Load(Latencies):
    """One system at one rate."""

    subject: str
    round: int
    per_second: int
    is_long: bool
    flushes: int
    snapshots: int

    @property
    def is_sustained(self) -> bool:
        return self.is_long and self.p99_ms < P99_MS_MAX


def latency_rows(loads: Sequence[Load]) -> list[Sequence[str]]:
    """Return the texts under LATENCY_HEAD for each long load."""
    peer_rates = {
        each.round: each.per_second for each in loads if each.subject == PEER and each.is_sustained
    }
    rows: list[Sequence[str]] = []
    for load in loads:
        if not load.is_long:
            continue
        is_wallet = load.subject != PEER
        has_ratio = is_wallet and load.is_sustained and load.round in peer_rates
        rows.append(
            (
                load.subject,
                str(load.round),
                f"{load.per_second:,}",
                f"{load.requests / load.per_second:.0f}",
                *(f"{each:,.1f}" for each in (load.p50_ms, load.p99_ms, load.max_ms)),
                *(str(each) if is_wallet else "" for each in (load.flushes, load.snapshots)),
                "yes" if load.is_sustained else "no",
                f"{load.per_second / peer_rates[load.round]:.2f}" if has_ratio else "",
            )
        )
    return rows


def latency_plot(loads: Sequence[Load]) -> str:
    """Plot the latencies of the short loads against their rates, as medians over the rounds."""
    by_subject = defaultdict[str, dict[int, list[Load]]](dict)
    for load in loads:
        if not load.is_long:
            by_subject[load.subject].setdefault(load.per_second, []).append(load)
    curves = [
        Curve(
            subject,
            {rate: median(each.p50_ms for each in its) for rate, its in by_rate.items()},
            {rate: median(each.p99_ms for each in its) for rate, its in by_rate.items()},
        )
        for subject, by_rate in by_subject.items()
    ]
    return curve_plot(curves)
