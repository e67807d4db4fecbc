"""The serial limits of a wallet on one machine, and the layout that comes closest to a million."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from math import ceil
from typing import Final

from bench.rig.costs import Cost

STAGES: Final = ("proxy", "NATS", "writer", "reader", "snapshots", "copier")
LAYOUTS_HEAD: Final = ("groups", "per second", "CPU µs", *STAGES, "*serial limit*")
_GOAL: Final = 1_000_000


@dataclass(frozen=True)
class Layout:
    """The measured rate of a number of groups, and what each transfer cost."""

    groups: int
    per_second: float
    serial_us: dict[str, float]
    """By stage. See `bench.million`."""
    cpu_us: float
    disk_bytes: float
    http_bytes: float
    nats_bytes: float

    @property
    def title(self) -> str:
        return "one group" if self.groups == 1 else f"{self.groups} groups"

    @property
    def bottleneck(self) -> str:
        return max(self.serial_us, key=self.serial_us.__getitem__)

    @property
    def limit(self) -> float:
        """The transfers per second that would fill the slowest stage."""
        return 1e6 / self.serial_us[self.bottleneck]


def proxy_count(groups: int) -> int:
    """Return the proxies of a layout, on a machine that has the cores for them."""
    return max(groups, 2)


def layout_of(
    groups: int, cost: Cost, *, append_us: float, copy_us: float, snapshot_share: float
) -> Layout:
    """`snapshot_share` is the share of the load's events that the backup's snapshots reached."""

    def with_all_snapshots(by_role: Mapping[str, float]) -> dict[str, float]:
        return {**by_role, "snapshots": by_role.get("snapshots", 0) / snapshot_share}

    busiest_us = with_all_snapshots(cost.busiest_us)
    return Layout(
        groups=groups,
        per_second=cost.per_second,
        serial_us={
            "proxy": cost.cpu_us["proxy"] / proxy_count(groups),
            "NATS": append_us,
            "writer": busiest_us["writer"] + append_us,
            "reader": busiest_us["reader"],
            "snapshots": busiest_us["snapshots"],
            "copier": copy_us,
        },
        cpu_us=sum(with_all_snapshots(cost.cpu_us).values()),
        disk_bytes=sum(with_all_snapshots(cost.disk_bytes).values()),
        http_bytes=cost.network_bytes["http"],
        nats_bytes=sum(size for link, size in cost.network_bytes.items() if link != "http"),
    )


def layout_row(layout: Layout) -> tuple[str, ...]:
    """Return the texts under LAYOUTS_HEAD."""
    return (
        str(layout.groups),
        f"{layout.per_second:,.0f}",
        f"{layout.cpu_us:.1f}",
        *(f"{layout.serial_us[stage]:.2f}" for stage in STAGES),
        _rate_text(layout.limit),
    )


def verdict(layouts: Sequence[Layout]) -> str:
    """Describe the smallest layout that passes a million, or else the fastest and what stops it."""
    if sufficient := [each for each in layouts if each.limit > _GOAL]:
        layout = min(sufficient, key=lambda each: each.groups)
        finding = f"**Computed: with {layout.title}, every serial limit exceeds a million.**"
    else:
        layout = max(layouts, key=lambda each: each.limit)
        finding = (
            f"**Computed: no layout reaches a million.** With {layout.title}, the"
            f" {layout.bottleneck} stage allows {_rate_text(layout.limit)} a second."
        )
    # At a million a second, a microsecond per transfer is a core, and a byte is a MB/s.
    millions = min(layout.limit, _GOAL) / 1e6
    return (
        f"{finding} That rate takes {ceil(layout.cpu_us * millions)} busy cores,"
        f" {layout.disk_bytes * millions:,.0f} MB/s of disk writes,"
        f" {layout.http_bytes * millions:,.0f} MB/s of HTTP and"
        f" {layout.nats_bytes * millions:,.0f} MB/s of NATS traffic. To try it on a large machine,"
        f" run `BENCH_TRANSFERS=20000000 python -m bench.million {layout.groups}`."
    )


def _rate_text(per_second: float) -> str:
    """Round down, so that a near miss never reads as a million."""
    return f"{per_second // 10_000 * 10_000:,.0f}"
