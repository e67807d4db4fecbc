"""The workloads of the comparison with PostgreSQL."""

from dataclasses import dataclass, replace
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
    title: str
    requests: tuple[str, ...]
    """The kinds of request in `requests.lua` to draw from. Empty for Arrow batches alone."""
    connections: int = 64
    items: int = 1
    """Transfers per batch, or 1."""
    has_key: bool = False
    is_flushed: bool = False
    """Whether the wallet's readers first flush all entries so far to segments."""
    is_beside_arrow: bool = False
    """Whether Arrow batches run meanwhile, at half the rate that they reached alone."""
    peer_runs: str = ""
    """The workload that the peer runs instead, if it can't run this one."""

    @property
    def compared_with(self) -> str:
        """The name of the peer's workload."""
        return self.peer_runs or self.name


_MIX: Final = Workload(
    "mix", "mix", (*["balance"] * 5, *["history"] * 2, "transfer", "purchase", "hold")
)
_HISTORY: Final = Workload("history", "history", ("history",))

WORKLOADS: Final = {
    workload.name: workload
    for workload in (
        Workload("balance", "balance", ("balance",)),
        _HISTORY,
        _MIX,
        replace(_MIX, name="mix-keys", title="mix, API keys", has_key=True, peer_runs="mix"),
        replace(_MIX, name="mix-8", title="mix, 8 connections", connections=8),
        replace(_MIX, name="mix-alone", title="mix, one client", connections=1),
        replace(_HISTORY, name="history-segments", title="history in segments", is_flushed=True),
        replace(_MIX, name="mix-segments", title="mix, history in segments", is_flushed=True),
        Workload("transfer", "transfer", ("transfer",)),
        Workload("transfer-256", "transfer, 256 connections", ("transfer",), 256),
        Workload("purchase", "purchase", ("purchase",)),
        Workload("purchase-random", "purchase, random fee accounts", ("purchase_random_fees",)),
        Workload("hold", "hold", ("hold",)),
        Workload("json", "JSON batches", ("batch",), BATCH_CONNECTIONS, BATCH_ITEMS),
        Workload("arrow", "Arrow batches", (), ARROW_CONNECTIONS, ARROW_ITEMS, peer_runs="json"),
        Workload("beside-arrow", "transfer beside batches", ("transfer",), 8, is_beside_arrow=True),
    )
}
"""In the order in which they run: those that read history come before those that bury it."""
