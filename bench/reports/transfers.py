"""Turns the measurements of all rounds into medians, ratios and a table."""

import statistics
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass

from bench.reports.plot import Row, row_plot
from bench.rig.measurement import ARROW_ITEMS, BATCH_ITEMS, Measurement
from bench.settings import BenchError

PEER = "postgresql peer"
DISTURBANCE_MAX = 0.1
"""If other programs took a larger share of the CPU time, the run should be repeated."""


SPEED_HEAD = (
    "system",
    "connections",
    "at once",
    "transfers/s",
    "(min - max)",
    "p50 ms",
    "p99 ms",
    "(worst)",
    "ratio",
)


@dataclass(frozen=True)
class Summary:
    """The medians over all rounds for one subject and load.

    `ratio` is this subject's throughput relative to the peer's in the same round, so a temporary
    slowdown of the machine affects both. It is the median over the rounds, or None without a peer.
    """

    subject: str
    connections: int
    transfers_per_second: float
    slowest: float
    fastest: float
    p50_ms: float
    p99_ms: float
    worst_p99_ms: float
    ratio: float | None
    cpu_us_per_transfer: dict[str, float]
    items: int
    """Number of transfers in a request."""
    beside_per_second: float
    """Transfers per second of the concurrent batch load."""


def summarise(measurements: Sequence[Measurement], peer: str | None) -> list[Summary]:
    """Summarise in the order in which subjects and their loads first appear."""
    cases: dict[tuple[str, int, int], list[Measurement]] = {}
    for measurement in measurements:
        case = (measurement.subject, measurement.connections, measurement.items)
        cases.setdefault(case, []).append(measurement)
    peers = {
        _compared(measurement): measurement.transfers_per_second
        for measurement in measurements
        if measurement.subject == peer
    }
    return [
        _summary(case, {} if subject == peer else peers) for (subject, *_), case in cases.items()
    ]


def _compared(measurement: Measurement) -> tuple[int, int]:
    """Return the key that matches a measurement with the peer's: round and load."""
    return measurement.round, _load(measurement)


def _load(of: Measurement | Summary) -> int:
    """Return the number of connections, or 0 for batches: the peer has only one batch load."""
    return of.connections if of.items == 1 else 0


def _summary(case: Sequence[Measurement], peers: Mapping[tuple[int, int], float]) -> Summary:
    speeds = [measurement.transfers_per_second for measurement in case]
    ratios = [
        measurement.transfers_per_second / peers[_compared(measurement)]
        for measurement in case
        if _compared(measurement) in peers
    ]
    return Summary(
        subject=case[0].subject,
        connections=case[0].connections,
        transfers_per_second=statistics.median(speeds),
        slowest=min(speeds),
        fastest=max(speeds),
        p50_ms=statistics.median(measurement.p50_ms for measurement in case),
        p99_ms=statistics.median(measurement.p99_ms for measurement in case),
        worst_p99_ms=max(measurement.p99_ms for measurement in case),
        ratio=round(statistics.median(ratios), 2) if ratios else None,
        cpu_us_per_transfer=_median_cpu(case),
        items=case[0].items,
        beside_per_second=statistics.median(measurement.beside_per_second for measurement in case),
    )


def _median_cpu(case: Sequence[Measurement]) -> dict[str, float]:
    groups = sorted({group for measurement in case for group in measurement.cpu_us_per_transfer})
    return {
        group: statistics.median(
            measurement.cpu_us_per_transfer.get(group, 0.0) for measurement in case
        )
        for group in groups
    }


def disturbance(summaries: Sequence[Summary]) -> float:
    """Return the greatest share of "elsewhere" in the CPU time of a case, from 0 to 1."""
    return max(
        used["elsewhere"] / sum(used.values())
        for used in (summary.cpu_us_per_transfer for summary in summaries)
    )


def speed_table(summaries: Sequence[Summary]) -> str:
    """Return transfers per second, latencies and ratios, one line per case."""
    return table(SPEED_HEAD, [speed_row(summary) for summary in summaries])


def speed_row(summary: Summary) -> tuple[str, ...]:
    """Return the texts under SPEED_HEAD."""
    beside = summary.beside_per_second
    return (
        f"{summary.subject} ({beside:,.0f}/s)" if beside else summary.subject,
        str(summary.connections),
        f"{summary.items:,}",
        f"{summary.transfers_per_second:,.0f}",
        f"({summary.slowest:,.0f} - {summary.fastest:,.0f})",
        f"{summary.p50_ms:.2f}",
        f"{summary.p99_ms:.2f}",
        f"({summary.worst_p99_ms:.2f})",
        "" if summary.ratio is None else f"{summary.ratio:.2f}",
    )


def speed_plot(summaries: Sequence[Summary]) -> str:
    """Plot the first wallet's throughput relative to the peer's, for each load."""
    peers = {_load(each): each.transfers_per_second for each in summaries if each.subject == PEER}
    if not peers:
        raise BenchError("the newest run had no peer: install PostgreSQL, and run it again")
    rows = [
        Row(
            _load_title(each),
            [
                (1, f"{peers[_load(each)]:,.0f} a second"),
                (each.ratio, f"{each.transfers_per_second:,.0f} a second, {each.ratio:.3g} times"),
            ],
        )
        for each in summaries
        if each.subject == summaries[0].subject and each.ratio is not None
    ]
    return row_plot(rows, ["PostgreSQL", "wallet"])


def protocols_plot(summaries: Sequence[Summary]) -> str:
    """Plot each subject's throughput for each number of connections."""
    rows = [
        Row(
            f"{connections} connection{'s' if connections > 1 else ''}",
            [
                (each.transfers_per_second, f"{each.transfers_per_second:,.0f} a second")
                for each in summaries
                if each.connections == connections
            ],
        )
        for connections in dict.fromkeys(each.connections for each in summaries)
    ]
    return row_plot(rows, list(dict.fromkeys(each.subject for each in summaries)))


def _load_title(load: Summary) -> str:
    batches = {BATCH_ITEMS: "JSON batches", ARROW_ITEMS: "Arrow batches"}
    if load.items in batches:
        return f"{batches[load.items]} of {load.items:,}"
    return f"single requests, {load.connections} connections"


def cpu_cells(summaries: Sequence[Summary]) -> tuple[Sequence[str], list[Sequence[str]]]:
    """Return CPU microseconds per transfer: the head, and a row for each case."""
    own = {group for summary in summaries for group in summary.cpu_us_per_transfer}
    groups = [*sorted(own - {"load", "elsewhere"}), "load", "elsewhere"]
    rows: list[Sequence[str]] = []
    for summary in summaries:
        used = summary.cpu_us_per_transfer
        cells = (f"{used[group]:.1f}" if group in used else "" for group in groups)
        rows.append((summary.subject, str(summary.connections), f"{summary.items:,}", *cells))
    return ("system", "connections", "at once", *groups), rows


def table(head: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Align cells: the first column to the left, the others to the right."""
    lines = [head, *rows]
    widths = [max(len(cell) for cell in column) for column in zip(*lines, strict=True)]
    return "\n".join(_line(line, widths).rstrip() for line in lines)


def _line(cells: Sequence[str], widths: Sequence[int]) -> str:
    first, *others = zip(cells, widths, strict=True)
    return "  ".join([first[0].ljust(first[1]), *(cell.rjust(width) for cell, width in others)])
