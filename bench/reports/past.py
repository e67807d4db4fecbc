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


def history_cells(wallets: Sequence[dict[str, float]]) -> tuple[list[str], list[list[str]]]:
    """Return a head and rows, with a column for each wallet. The first one has every figure."""
    head, *rows = (
        [title, *(_rounded(each.get(title)) for each in wallets)] for title in wallets[0]
    )
    return head, rows


def _rounded(figure: float | None) -> str:
    if figure is None:
        return ""
    return f"{figure:,.0f}" if figure >= 10 else f"{figure:.2g}"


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
