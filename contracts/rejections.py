"""Reasons for which a command is rejected: expected outcomes, recorded in the journal.

Journals keep these numbers for ever: never renumber, only add. A partition checks in their
order, so of several reasons it gives the smallest. Between partitions the first rejection counts.
"""

from enum import IntEnum
from typing import Final


class Rejection(IntEnum):
    """A rejection of an account opening or a transfer."""

    WRONG_PARTITION = 10
    """The command reached a writer that does not own the account: a routing mistake."""
    NOT_YOUR_ACCOUNT = 15
    """The caller may debit and change only its own accounts. An account that does not exist is
    rejected in the same way, so that clients can't find out which ones exist."""
    IDEMPOTENCY_CONFLICT = 20
    """The transaction id was used by this payer for a transfer with other content."""
    ACCOUNT_EXISTS = 30
    """The account was opened with another currency or overdraft limit."""
    ACCOUNT_CHANGED = 32
    """The account was changed after the client had looked at it."""
    ACCOUNT_IN_USE = 35
    """The new terms don't fit what the account has: its balance, holds or unfinished transfers."""
    SAME_ACCOUNT = 40
    """Payer and payee are one account."""
    CROSS_PARTITION_NOT_SUPPORTED = 50
    """Payer and payee live in different partitions. Retired: see `legacy_formats`."""
    FROM_ACCOUNT_NOT_FOUND = 60
    TO_ACCOUNT_NOT_FOUND = 70
    FROM_ACCOUNT_NOT_OPEN = 73
    """The payer's account is frozen or closed."""
    TO_ACCOUNT_CLOSED = 76
    CURRENCY_MISMATCH = 80
    """The payer, the payee and the transfer don't all have the same currency."""
    INSUFFICIENT_FUNDS = 90
    """The amount is more than posted - held + overdraft limit of the payer."""
    BALANCE_LIMIT_EXCEEDED = 100
    """The payee's posted balance, or what is set aside on either account, would exceed 2^63 - 1
    minor units."""
    HOLD_EXPIRED = 110
    """The payer's hold was not captured in time, so it was released."""
    COORDINATION_TIMED_OUT = 120
    """A side did not answer in time, so both gave up."""
    CANCELLED = 130
    """The side was told to give up before it was asked. Only the coordinator sees this."""


NOT_REMEMBERED: Final = frozenset(
    {
        Rejection.WRONG_PARTITION,
        Rejection.NOT_YOUR_ACCOUNT,
        Rejection.IDEMPOTENCY_CONFLICT,
        Rejection.CROSS_PARTITION_NOT_SUPPORTED,
    }
)
"""Rejections that don't use up the transaction id. It keeps its first answer or stays free."""

PROVISIONAL: Final = frozenset(
    {Rejection.NOT_YOUR_ACCOUNT, Rejection.ACCOUNT_CHANGED, Rejection.ACCOUNT_IN_USE}
)
"""Rejections that hold for one copy of a command only: a later copy may succeed. A proxy reports
them only for the newest copy that it sent, and the writer fences off all older ones."""
