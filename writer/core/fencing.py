"""Request fencing: makes a provisional rejection final for the request that received it.

A provisional rejection depends on state that can change, and consumes no idempotency key. Another
copy of the same command could therefore succeed later: one that was delayed, one that waits for a
lock, or the very same one, which a new leader reads from the queue again.

A proxy numbers its copies in ascending order and reports such a rejection only for the newest one.
So it is enough to keep the highest rejected number of each proxy and caller, and to drop commands
at or below it. The proxy resends a dropped command under a new number if it still needs a result.
Fences are per caller and per kind of rejection, so that they delay few other commands: a rejected
void says nothing about the caller's batches, which it may have overtaken.

Fencing of stale leaders is a separate mechanism: see `contracts.chain`.
"""

from enum import IntEnum
from typing import Final

from contracts.limits import COMMAND_AGE_MS_MAX
from contracts.messages.commands import (
    Caller,
    ChangeAccount,
    OpenAccount,
    PlaceHold,
    ReplaceHold,
    Transaction,
    Transfer,
    VoidHold,
)
from contracts.messages.events import (
    AccountChangeRejected,
    AccountOpenRejected,
    Event,
    HoldRejected,
    HoldVoidRejected,
    TransferForbidden,
)
from contracts.rejections import PROVISIONAL


class FenceKind(IntEnum):
    """The event that raised a fence. Snapshots store these numbers."""

    FORBIDDEN = 1
    CHANGE = 2
    HOLD = 3
    VOID = 4
    OPENING = 5


FENCING_EVENTS: Final[dict[type, FenceKind]] = {
    TransferForbidden: FenceKind.FORBIDDEN,
    AccountChangeRejected: FenceKind.CHANGE,
    HoldRejected: FenceKind.HOLD,
    HoldVoidRejected: FenceKind.VOID,
    AccountOpenRejected: FenceKind.OPENING,
}
"""The events that may be provisional rejections."""

_FENCED_BY: Final[dict[type, tuple[FenceKind, ...]]] = {
    Transfer: (FenceKind.FORBIDDEN,),
    Transaction: (FenceKind.FORBIDDEN,),
    OpenAccount: (FenceKind.OPENING,),
    ChangeAccount: (FenceKind.CHANGE,),
    PlaceHold: (FenceKind.FORBIDDEN, FenceKind.HOLD),
    ReplaceHold: (FenceKind.FORBIDDEN, FenceKind.HOLD),
    VoidHold: (FenceKind.FORBIDDEN, FenceKind.VOID),
}
"""For each type of command, the fences that its own rejections can raise."""

FENCE_MS: Final = 2 * COMMAND_AGE_MS_MAX
"""Minimum lifetime of a fence. By then the queue has long deleted the commands behind it."""
FENCES_MIN: Final = 4_096
"""The newest fences are kept whatever their age, because a clock jump ages them but not the queue.
"""

Fence = tuple[str, str, FenceKind, int, int]
"""(proxy id, caller's name, kind, highest rejected request number, its time in Unix ms)."""


class Fences:
    """The fences of one partition. They are derived from the journal, so they survive failover."""

    def __init__(self, fences: tuple[Fence, ...] = ()) -> None:
        self._marks = {fence[:3]: fence[3:] for fence in fences}
        """Ordered by time, the oldest first."""

    def blocks(self, sender_id: str, caller: Caller | None, number: int, command: type) -> bool:
        """Return whether a command of this type must be dropped without a decision."""
        if self._marks:
            for kind in _FENCED_BY.get(command, ()):
                mark = self._marks.get((sender_id, caller.name if caller else "", kind))
                if mark is not None and number <= mark[0]:
                    return True
        return False

    def advance(
        self, sender_id: str, caller: Caller | None, number: int, event: Event, at_ms: int
    ) -> None:
        """Record one of FENCING_EVENTS unless its reason is final, and forget expired fences."""
        reason = getattr(event, "reason", None)
        if reason is not None and reason not in PROVISIONAL:
            return
        marks = self._marks
        key = sender_id, caller.name if caller else "", FENCING_EVENTS[type(event)]
        marks.pop(key, None)
        marks[key] = number, at_ms
        while len(marks) > FENCES_MIN and marks[oldest := next(iter(marks))][1] < at_ms - FENCE_MS:
            del marks[oldest]

    def dump_state(self) -> tuple[Fence, ...]:
        """Return the state for a snapshot. The constructor restores it."""
        return tuple((*key, *mark) for key, mark in self._marks.items())
