"""The workloads of the comparison with PostgreSQL."""

from dataclasses import dataclass
from typing import Final

BATCH_CONNECTIONS: Final = 8
BATCH_ITEMS: Final = 1_000
"""Transfers per JSON batch, as in `requests.lua`."""
ARROW_CONNECTIONS: Final = 2
"""The limit for a client with an API key."""
ARROW_ITEMS: Final = 20_000
"""Transfers per Arrow batch."""


@dataclass(frozen=True)
class Workload:
    """What the clients send, and the state in which they find the system."""

    name: str
    requests: tuple[str, ...]
    """The kinds of request in `requests.lua` to draw from."""
    connections: int = 64
    items: int = 1
    """Transfers per batch, or 1."""
    is_flushed: bool = False
    """Whether the wallet's readers must have flushed the accounts' history to segments."""


_MIX: Final = (*["balance"] * 5, *["history"] * 2, "transfer", "purchase", "hold")

WORKLOADS: Final = {
    workload.name: workload
    for workload in (
        Workload("balance", ("balance",)),
        Workload("history", ("history",)),
        Workload("mix", _MIX),
        Workload("mix-8", _MIX, connections=8),
        Workload("mix-alone", _MIX, connections=1),
        Workload("history-segments", ("history",), is_flushed=True),
        Workload("mix-segments", _MIX, is_flushed=True),
        Workload("transfer-alone", ("transfer",), connections=1),
        Workload("transfer", ("transfer",)),
        Workload("transfer-256", ("transfer",), connections=256),
        Workload("purchase", ("purchase",)),
        Workload("purchase-random", ("purchase_random_fees",)),
        Workload("hold", ("hold",)),
        Workload("json", ("batch",), BATCH_CONNECTIONS, BATCH_ITEMS),
    )
}
"""In the order in which they run: those that read history come before those that bury it."""
