"""Account changes, which readers push to proxies for live balances.

A reader pushes a partition's changes while any proxy is subscribed. Pushes can be lost; a proxy
that detects a gap fills it with a `ChangesQuery`.
"""

from enum import IntEnum
from typing import Annotated

from msgspec import Meta, Struct

from contracts.limits import CHANGE_FRAME_CHANGES_MAX


class Direction(IntEnum):
    """The effect of a change on its account."""

    DEBIT = 1
    """The posted balance fell. A captured hold is a debit."""
    CREDIT = 2
    """The posted balance rose."""
    HOLD = 3
    """A hold was placed."""
    RELEASE = 4
    """A hold was released, and the posted balance stayed."""
    SETTINGS = 5
    """The owner, overdraft limit or status changed. Query a reader for the new settings."""


class Change(Struct, frozen=True, array_like=True):
    """The effect of one event on one account, and its balances just after."""

    account_id: str
    sequence: int
    """Sequence of the event. An event changes an account once at most."""
    at_ms: int
    """Time of the event, Unix ms."""
    posted_minor: int
    held_minor: int
    transaction_id: str
    amount_minor: int
    """Never negative: `direction` gives the sign."""
    direction: Direction
    reference: str = ""


class ChangeFrame(Struct, frozen=True, array_like=True):
    """All changes of a partition's accounts in consecutive events.

    The next frame of the same reader begins where this one ends. Other readers of the partition
    push the same changes, but may divide them into other frames.
    """

    partition: int
    after_sequence: int
    """Sequence of the event before the first one."""
    tip_sequence: int
    """Sequence of the last one."""
    changes: Annotated[list[Change], Meta(max_length=CHANGE_FRAME_CHANGES_MAX)]
    """Ordered by sequence."""
