"""Turns the measurements of all rounds into medians, ratios and a table."""

import statistics
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from bench.loads.workloads import WORKLOADS
from bench.reports.plot import Row, row_plot
from bench.rig.measurement import Measurement
from bench.settings import BenchError

PEER = "PostgreSQL"
DISTURBANCE_MAX = 0.1
"""If other programs took a larger share of the CPU time, the run should be repeated."""

SPEED_HEAD = (
    "workload",
    "system",
    "per second",
    "(min - max)",
    "p50 ms",
    "p99 ms",
    "(worst)",
    "ratio",
)


@dataclass(frozen=True)
class Summary:
    """The medians over all rounds for one subject and workload.

    `ratio` is this subject's throughput relative to the peer's in the same round, so a temporary
    slowdown of the machine affects both. It is the median over the rounds, or None without a peer.
    """

    subject: str
    workload: str
    per_second: float
    slowest: float
    fastest: float
    p50_ms: float
    p99_ms: float
    worst_p99_ms: float
    ratio: float | None
    cpu_us: dict[str, float]


def summarise(measurements: Sequence[Measurement], peer: str | None) -> list[Summary]:
    """Summarise by workload, and within each in the order in which the subjects first appear."""
    mixes_first = sorted(WORKLOADS, key=lambda name: not name.startswith("mix"))
    cases: dict[str, dict[str, list[Measurement]]] = {name: {} for name in mixes_first}
    for each in measurements:
        cases.setdefault(each.workload, {}).setdefault(each.subject, []).append(each)
    peers = {
        (each.round, each.workload): each.per_second
        for each in measurements
        if each.subject == peer
    }
    return [
        _summary(case, {} if subject == peer else peers)
        for by_subject in cases.values()
        for subject, case in by_subject.items()
    ]


def _summary(case: Sequence[Measurement], peers: Mapping[tuple[int, str], float]) -> Summary:
    speeds = [each.per_second for each in case]
    ratios = [
        each.per_second / peer
        for each in case
        if (peer := peers.get((each.round, each.compared_with)))
    ]
    groups = sorted({group for each in case for group in each.cpu_us})
    return Summary(
        subject=case[0].subject,
        workload=case[0].workload,
        per_second=statistics.median(speeds),
        slowest=min(speeds),
        fastest=max(speeds),
        p50_ms=statistics.median(each.p50_ms for each in case),
        p99_ms=statistics.median(each.p99_ms for each in case),
        worst_p99_ms=max(each.p99_ms for each in case),
        ratio=round(statistics.median(ratios), 2) if ratios else None,
        cpu_us={
            group: statistics.median(each.cpu_us.get(group, 0.0) for each in case)
            for group in groups
        },
    )


def disturbance(summaries: Sequence[Summary]) -> float:
    """Return the greatest share of "elsewhere" in the CPU time of a case, from 0 to 1."""
    return max(each.cpu_us["elsewhere"] / sum(each.cpu_us.values()) for each in summaries)


def speed_table(summaries: Sequence[Summary]) -> str:
    """Return throughput, latencies and ratios, one line per case."""
    return table(SPEED_HEAD, [speed_row(summary) for summary in summaries])


def speed_row(summary: Summary) -> tuple[str, ...]:
    """Return the texts under SPEED_HEAD."""
    return (
        summary.workload,
        summary.subject,
        f"{summary.per_second:,.0f}",
        f"({summary.slowest:,.0f} - {summary.fastest:,.0f})",
        f"{summary.p50_ms:.2f}",
        f"{summary.p99_ms:.2f}",
        f"({summary.worst_p99_ms:.2f})",
        "" if summary.ratio is None else f"{summary.ratio:.2f}",
    )


def beside_the_peer(summaries: Sequence[Summary]) -> dict[str, list[Summary]]:
    """Return for each workload that has ratios the peer's summary, followed by the wallets'."""
    peers = {each.workload: each for each in summaries if each.subject == PEER}
    rows: dict[str, list[Summary]] = {}
    for each in summaries:
        if each.ratio is not None:
            peer = peers[WORKLOADS[each.workload].compared_with]
            rows.setdefault(each.workload, [peer]).append(each)
    if not rows:
        raise BenchError("the newest run had no peer: install PostgreSQL, and run it again")
    return rows


def speed_text(summary: Summary) -> str:
    """Return the throughput, followed by the ratio if there is one: "4,100 (1.52x)"."""
    ratio = "" if summary.ratio is None else f" ({summary.ratio:.2f}\N{MULTIPLICATION SIGN})"
    return f"{summary.per_second:,.0f}{ratio}"


def speed_plot(summaries: Sequence[Summary], *, of_batches: bool) -> str:
    """Plot each wallet's throughput relative to the peer's, for batches or for single requests.

    The ratios of batches are so much greater that they need a scale of their own.
    """
    cases = beside_the_peer(summaries)
    rows = [
        Row(
            WORKLOADS[name].title,
            [(1 if each.ratio is None else each.ratio, speed_text(each)) for each in case],
        )
        for name, case in cases.items()
        if (WORKLOADS[name].items > 1) == of_batches
    ]
    return row_plot(rows, [each.subject for each in next(iter(cases.values()))])


def protocols_plot(summaries: Sequence[Summary]) -> str:
    """Plot each subject's throughput for each number of connections."""
    rows = [
        Row(
            workload,
            [
                (each.per_second, f"{each.per_second:,.0f} a second")
                for each in summaries
                if each.workload == workload
            ],
        )
        for workload in dict.fromkeys(each.workload for each in summaries)
    ]
    return row_plot(rows, list(dict.fromkeys(each.subject for each in summaries)))


def cpu_cells(summaries: Sequence[Summary]) -> tuple[Sequence[str], list[Sequence[str]]]:
    """Return CPU microseconds per request or batched transfer: the head, and a row per case."""
    own = {group for summary in summaries for group in summary.cpu_us}
    groups = [*sorted(own - {"load", "elsewhere"}), "load", "elsewhere"]
    rows: list[Sequence[str]] = []
    for summary in summaries:
        used = summary.cpu_us
        cells = (f"{used[group]:.1f}" if group in used else "" for group in groups)
        rows.append((summary.workload, summary.subject, *cells))
    return ("workload", "system", *groups), rows


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Align cells: the first column to the left, the others to the right."""
    lines = [head, *rows]
    widths = [max(len(cell) for cell in column) for column in zip(*lines, strict=True)]
    return "\n".join(_line(line, widths).rstrip() for line in lines)


def _line(cells: Sequence[str], widths: Sequence[int]) -> str:
    first, *others = zip(cells, widths, strict=True)
    return "  ".join([first[0].ljust(first[1]), *(cell.rjust(width) for cell, width in others)])
