"""The table of what a payment costs with three replicas."""

from collections.abc import Sequence
from dataclasses import astuple, dataclass
from statistics import median
from typing import Final

BUSY_CONNECTIONS: Final = 64
CLUSTER_HEAD: Final = (
    "wallet",
    "alone: p50 ms",
    "p99 ms",
    "CPU µs",
    "in NATS",
    "fsyncs",
    f"{BUSY_CONNECTIONS} clients: per second",
    "CPU µs",
    "in NATS",
    "fsyncs",
)


@dataclass(frozen=True)
class PaymentCost:
    """What one wallet spends per payment, for a lone client and for many at once."""

    wallet: str
    lone_p50_ms: float
    lone_p99_ms: float
    lone_cpu_us: float
    """Of all servers, including NATS."""
    lone_nats_share: float
    """NATS's share of that time, from 0 to 1."""
    lone_fsyncs: float
    busy_per_second: float
    busy_cpu_us: float
    busy_nats_share: float
    busy_fsyncs: float


def median_cost(rounds: Sequence[PaymentCost]) -> PaymentCost:
    """Return the median of each figure over the rounds of one wallet."""
    names, *figures = zip(*map(astuple, rounds), strict=True)
    return PaymentCost(names[0], *map(median, figures))


def cluster_row(cost: PaymentCost) -> tuple[str, ...]:
    """Return the texts under CLUSTER_HEAD."""
    return (
        cost.wallet,
        f"{cost.lone_p50_ms:.1f}",
        f"{cost.lone_p99_ms:.1f}",
        f"{cost.lone_cpu_us:,.0f}",
        f"{100 * cost.lone_nats_share:.0f} %",
        f"{cost.lone_fsyncs:.2f}",
        f"{cost.busy_per_second:,.0f}",
        f"{cost.busy_cpu_us:,.0f}",
        f"{100 * cost.busy_nats_share:.0f} %",
        f"{cost.busy_fsyncs:.2f}",
    )
