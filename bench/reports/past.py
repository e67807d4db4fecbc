"""Tables and a plot of performance against history size."""

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from statistics import median
from typing import Final

from bench.reports.plot import Row, row_plot

PAST_HEAD: Final = (
    "transfers before",
    "start s",
    "transfers/s",
    "writer's CPU µs/transfer",
    "writer's memory MB",
    "snapshot MB",
)

STATEMENTS_HEAD: Final = (
    "transfers before",
    "start s",
    "storing µs/transfer",
    "memory bytes/transfer",
    "page p50 ms",
    "p99 ms",
    "balance p50 ms",
    "p99 ms",
)


@dataclass(frozen=True)
class Trial:
    """One start of a wallet and the load that followed."""

    old_transfers: int
    start_s: float
    transfers_per_second: float
    writer_us: float
    """CPU time of the writer for each transfer."""
    writer_mb: float
    """Memory of the writer."""
    snapshot_mb: float


@dataclass(frozen=True)
class Statements:
    """A reader's storage costs and query latencies at one history size."""

    transfers: int
    start_s: float
    """Seconds to open the files."""
    storing_us: float
    """Microseconds to store a transfer, including amortised compaction."""
    memory_bytes: float
    """Memory for each transfer."""
    page_ms: tuple[float, float]
    """Median and 99th percentile."""
    balance_ms: tuple[float, float]


def medians(trials: Sequence[Trial]) -> list[Trial]:
    """Return the medians over all rounds, one row per history size."""
    sizes = sorted({trial.old_transfers for trial in trials})
    alike = ([asdict(each) for each in trials if each.old_transfers == size] for size in sizes)
    return [Trial(**{key: median(each[key] for each in some) for key in some[0]}) for some in alike]


def past_row(trial: Trial) -> tuple[str, ...]:
    return (
        f"{trial.old_transfers:,.0f}",
        f"{trial.start_s:.1f}",
        f"{trial.transfers_per_second:,.0f}",
        f"{trial.writer_us:.0f}",
        f"{trial.writer_mb:,.0f}",
        f"{trial.snapshot_mb:.1f}",
    )


def statements_row(measured: Statements) -> tuple[str, ...]:
    return (
        f"{measured.transfers:,}",
        f"{measured.start_s:.1f}",
        f"{measured.storing_us:.1f}",
        f"{measured.memory_bytes:.1f}",
        *(f"{each:.1f}" for each in (*measured.page_ms, *measured.balance_ms)),
    )


def past_plot(trials: Sequence[Trial]) -> str:
    """Plot throughput against history size."""
    rows = [
        Row(
            f"after {trial.old_transfers:,.0f} transfers",
            [(trial.transfers_per_second, f"{trial.transfers_per_second:,.0f} a second")],
        )
        for trial in trials
    ]
    return row_plot(rows, ["transfers over 64 connections"])
