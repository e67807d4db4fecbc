"""How throughput grows with the number of groups, and what a million transfers a second need."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from statistics import median
from typing import Final, NamedTuple

from bench.reports.plot import Row, row_plot
from bench.rig.costs import Cost

SCALE_HEAD: Final = (
    "groups",
    "quota, cores",
    "transfers/s",
    "to the row above",
    "groups' CPU µs/transfer",
    "NATS's CPU µs/transfer",
)


@dataclass(frozen=True)
class Step:
    """The throughput of a number of groups, each limited to `quota_cores`."""

    groups: int
    quota_cores: float
    per_second: float
    groups_us: float
    """CPU time per transfer of all writers, readers and proxies."""
    nats_us: float


def steps_of(measured: Sequence[Step]) -> list[Step]:
    """Return the median round for each number of groups."""
    steps = []
    for groups in sorted({each.groups for each in measured}):
        rounds = [each for each in measured if each.groups == groups]
        steps.append(
            Step(
                groups,
                rounds[0].quota_cores,
                median(each.per_second for each in rounds),
                median(each.groups_us for each in rounds),
                median(each.nats_us for each in rounds),
            )
        )
    return steps


def scale_rows(steps: Sequence[Step]) -> list[tuple[str, ...]]:
    """Return the texts under SCALE_HEAD."""
    return [
        (
            str(step.groups),
            f"{step.groups * step.quota_cores:.2f}",
            f"{step.per_second:,.0f}",
            f"{step.per_second / above.per_second:.2f}" if above else "",
            f"{step.groups_us:.2f}",
            f"{step.nats_us:.2f}",
        )
        for above, step in zip([None, *steps], steps, strict=False)
    ]


def scale_plot(steps: Sequence[Step]) -> str:
    """Plot the throughput of each number of groups, beside linear growth from the first."""
    each_group = steps[0].per_second / steps[0].groups
    rows = [
        Row(
            f"{step.groups} group{'s' if step.groups > 1 else ''}",
            [
                (speed, f"{speed:,.0f} a second")
                for speed in (each_group * step.groups, step.per_second)
            ],
        )
        for step in steps
    ]
    return row_plot(rows, ["linear growth, computed", "measured"])


# --- a million transfers a second ---

CAPACITY_CASES: Final = ("batches-8-in-4", "singles-8-in-4")
CAPACITY_HEAD: Final = (
    "resource",
    "measured: batches",
    "measured: single requests",
    "copies",
    "computed: batches",
    "computed: single requests",
)
_REPLICAS: Final = 3
_PAIR: Final = 2
"""A partition has a leader and a standby, and two readers."""


class Hop(NamedTuple):
    """One use of a resource: its measured amount per transfer, and how often a cluster pays it."""

    title: str
    amount: Callable[[Cost], float]
    copies: int


def _cpu(role: str) -> Callable[[Cost], float]:
    return lambda cost: cost.cpu_us.get(role, 0.0)


def _network(*links: str) -> Callable[[Cost], float]:
    return lambda cost: sum(cost.network_bytes.get(link, 0.0) for link in links)


def _disk(role: str) -> Callable[[Cost], float]:
    return lambda cost: cost.disk_bytes.get(role, 0.0)


_RESOURCES: Final = {
    ("CPU", "µs", "cores"): (
        Hop("proxies", _cpu("proxy"), 1),
        Hop("NATS", _cpu("nats-server"), _REPLICAS),
        Hop("writers", _cpu("writer"), _PAIR),
        Hop("readers", _cpu("reader"), _PAIR),
    ),
    ("network", "B", "MB/s"): (
        Hop("clients and proxies", _network("http"), 1),
        Hop("proxies and NATS", _network("proxy sent", "proxy received"), 1),
        Hop("leaders and NATS", _network("writer sent", "writer received"), 1),
        Hop("NATS to standbys", _network("reader received"), 1),
        Hop("readers and NATS", _network("reader sent", "reader received"), _PAIR),
        Hop("NATS replication", _network("proxy sent", "writer sent"), _REPLICAS - 1),
    ),
    ("disk writes", "B", "MB/s"): (
        Hop("NATS", _disk("nats-server"), _REPLICAS),
        Hop("writers", _disk("writer"), _PAIR),
        Hop("readers", _disk("reader"), _PAIR),
    ),
}
"""(resource, its unit per transfer, its unit for a million transfers a second) → hops. At that
rate, a microsecond per transfer is a core, and a byte per transfer is a megabyte per second.
"""


def capacity_rows(costs: Sequence[Cost]) -> list[tuple[str, ...]]:
    """Return the texts under CAPACITY_HEAD, given the costs of at least CAPACITY_CASES."""
    by_case = {cost.case: cost for cost in costs}
    cases = [by_case[case] for case in CAPACITY_CASES]
    rows: list[tuple[str, ...]] = []
    for (resource, unit, total_unit), hops in _RESOURCES.items():
        for title, amount, copies in hops:
            measured = (f"{_figure(amount(cost))} {unit}" for cost in cases)
            computed = (f"{_figure(amount(cost) * copies)} {total_unit}" for cost in cases)
            rows.append((f"{resource}: {title}", *measured, str(copies), *computed))
        totals = (sum(hop.amount(cost) * hop.copies for hop in hops) for cost in cases)
        texts = (f"**{_figure(total)} {total_unit}**" for total in totals)
        rows.append((f"**{resource} in all**", "", "", "", *texts))
    return rows


def _figure(number: float) -> str:
    return f"{number:.1f}" if number < 20 else f"{number:,.0f}"
