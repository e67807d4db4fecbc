"""The requests and answers of a wallet's clients on one clock. Pure: instants go in.

The wallet did what a client asked for at some moment between the request and the answer. If there
was no answer, it may have done so at any moment after the request.
"""

from dataclasses import dataclass, field
from typing import Final

NEVER: Final = float("inf")


@dataclass(frozen=True)
class Interval:
    """The time from the first request to the last answer, in seconds of one monotonic clock."""

    asked_s: float
    told_s: float = NEVER

    @property
    def length_s(self) -> float:
        """Return how long the client waited."""
        return self.told_s - self.asked_s


@dataclass(frozen=True)
class Told:
    """The outcome of a transfer in the answer to its client."""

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
    told: Told | None = None
    """None: the client gave up, or still waits."""

    @property
    def name(self) -> tuple[str, str]:
        """Payer and transaction id."""
        return self.payer, self.transaction_id


@dataclass(frozen=True)
class Read:
    """The answer to a client that read an account."""

    account: str
    at: Interval
    partition: int
    sequence: int
    balance_minor: int
    demanded: int | None = None
    """The `min_sequence` that was asked for. None: the read may be as old as its reader."""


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
