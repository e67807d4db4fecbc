"""A history of client requests and responses on one clock. Pure: times are passed in.

Each operation took effect at some point between its request and its response. Without a response,
it may have taken effect at any time after the request.
"""

from dataclasses import dataclass, field
from typing import Final

NEVER: Final = float("inf")


@dataclass(frozen=True)
class Interval:
    """The time from the first request to the last response, in seconds of one monotonic clock."""

    requested_s: float
    responded_s: float = NEVER

    @property
    def length_s(self) -> float:
        """Return how long the client waited."""
        return self.responded_s - self.requested_s


@dataclass(frozen=True)
class Outcome:
    """The outcome of a transfer in the response to its client."""

    is_accepted: bool
    partition: int = -1
    """The payer's partition. With the sequence unknown (-1) until a rejection's record was read."""
    sequence: int = -1
    balance_minor: int = 0
    """The payer's balance just after an accepted transfer."""
    reason: str = ""


@dataclass
class Transfer:
    """A transfer, however often it was sent."""

    payer: str
    payee: str
    transaction_id: str
    amount_minor: int
    at: Interval
    reported: Outcome | None = None
    """None if the client gave up or is still waiting."""

    @property
    def name(self) -> tuple[str, str]:
        """Payer and transaction id."""
        return self.payer, self.transaction_id


@dataclass(frozen=True)
class Read:
    """The response to a client that read an account."""

    account: str
    at: Interval
    partition: int
    sequence: int
    balance_minor: int
    demanded: int | None = None
    """The highest sequence that clients had seen before. None for a stale read."""


@dataclass(frozen=True)
class Line:
    """An entry of a statement; the amount is negative when the account paid."""

    sequence: int
    transaction_id: str
    amount_minor: int
    balance_minor: int


@dataclass(frozen=True)
class Statement:
    """All entries of an account, oldest first."""

    partition: int
    overdraft_minor: int
    lines: list[Line]


@dataclass
class History:
    """Everything that clients did. The statements were read after the last transfer had ended."""

    transfers: dict[tuple[str, str], Transfer] = field(default_factory=dict)
    reads: list[Read] = field(default_factory=list)
    statements: dict[str, Statement] = field(default_factory=dict)
    """The statement of every account that a transfer names."""
