"""The cost of faults to the clients of a wallet, and its table."""

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field

IdempotencyKey = tuple[str, str]
"""Payer and transaction id."""

HEADINGS = (
    "fault",
    "requests",
    "failed",
    "unknown, then resolved",
    "longest stall",
    "longest read",
    "lost",
    "bad seconds",
)


@dataclass
class Cost:
    """The cost of one fault. Every retry of a transfer and every read counts as a request."""

    requests: int = 0
    failed: int = 0
    """Requests that certainly did nothing: rejected with 503, not connected, or timed out."""
    unsure: set[IdempotencyKey] = field(default_factory=set)
    """Transfers for which at least one request ended with an unknown outcome."""
    resolved: int = 0
    """Transfers that got no response, were retried, and have the correct record."""
    longest_s: float = 0.0
    """The longest wait for a transfer's outcome, including retries."""
    longest_read_s: float = 0.0
    lost: int = 0
    """Transfers whose record contradicts the response to their client."""
    errors: Counter[str] = field(default_factory=Counter)
    """How requests ended that brought no outcome, or one that the fault caused."""
    seconds: set[int] = field(default_factory=set)
    """The seconds of an open-loop load in which requests were due. Empty without such a load."""
    bad_seconds: set[int] = field(default_factory=set)
    """The seconds in which a request was due that got no definite response in time."""

    @property
    def seen(self) -> set[str]:
        """Return the errors that clients got, from all kinds of requests."""
        return {error.removeprefix("GET ") for error in self.errors}

    def cells(self, fault: str) -> tuple[str, ...]:
        """Return the row of the table, in the order of HEADINGS."""
        return (
            fault,
            str(self.requests),
            str(self.failed),
            f"{len(self.unsure)}, {self.resolved}",
            f"{self.longest_s:.1f} s",
            f"{self.longest_read_s:.1f} s",
            str(self.lost),
            f"{len(self.bad_seconds)} of {len(self.seconds)}" if self.seconds else "",
        )


def terminal(costs: Sequence[tuple[str, Cost]]) -> list[str]:
    """Return the lines of the table for a terminal, with the errors that clients got."""
    rows = [HEADINGS, *(cost.cells(fault) for fault, cost in costs)]
    if not any(cost.seconds for _, cost in costs):
        rows = [row[:-1] for row in rows]  # no bad seconds were measured
    widths = [max(len(cell) for cell in column) for column in zip(*rows, strict=True)]
    errors = ["errors", *(_format_errors(cost.errors) for _, cost in costs)]
    return [
        "  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)) + "  " + text
        for row, text in zip(rows, errors, strict=True)
    ]


def _format_errors(errors: Counter[str]) -> str:
    return ", ".join(f"{error}: {count}" for error, count in sorted(errors.items())) or "none"
