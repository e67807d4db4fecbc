"""Request fencing: makes a provisional rejection final for the request that received it.

A provisional rejection depends on state that can change, and consumes no idempotency key. Another
copy of the same command could therefore succeed later: one that was delayed, one that waits for a
lock, or the very same one, which a new leader reads from the queue again.

A proxy numbers its copies in ascending order and reports such a rejection only for the newest one.
So it is enough to keep the highest rejected number of each proxy and caller, and to drop commands
at or below it. The proxy resends a dropped command under a new number if it still needs a result.
Fences are per caller, so that one caller's rejections don't delay the commands of others.

Fencing of stale leaders is a separate mechanism: see `contracts.chain`.
"""

from typing import Final

from contracts.limits import COMMAND_AGE_MS_MAX
from contracts.messages.commands import Caller
from contracts.messages.events import AccountChangeRejected, HoldVoidRejected, TransferForbidden

PROVISIONAL_EVENTS: Final = (TransferForbidden, AccountChangeRejected, HoldVoidRejected)

FENCE_MS: Final = 2 * COMMAND_AGE_MS_MAX
"""Minimum lifetime of a fence. By then the queue has long deleted the commands behind it."""
FENCES_MIN: Final = 4_096
"""The newest fences are kept whatever their age, because a clock jump ages them but not the queue.
"""

Fence = tuple[str, str, int, int]
"""(proxy id, caller's name, highest rejected request number, time of that rejection in Unix ms)."""


class Fences:
    """The fences of one partition. They are derived from the journal, so they survive failover."""

    def __init__(self, fences: tuple[Fence, ...] = ()) -> None:
        self._marks = {(sender, name): (number, at_ms) for sender, name, number, at_ms in fences}
        """Ordered by time, the oldest first."""

    def blocks(self, sender_id: str, caller: Caller | None, number: int) -> bool:
        """Return whether a command must be dropped without a decision."""
        if not self._marks:
            return False
        mark = self._marks.get((sender_id, caller.name if caller else ""))
        return mark is not None and number <= mark[0]

    def advance(self, sender_id: str, caller: Caller | None, number: int, at_ms: int) -> None:
        """Record a provisional rejection, and forget expired fences."""
        marks, key = self._marks, (sender_id, caller.name if caller else "")
        marks.pop(key, None)
        marks[key] = number, at_ms
        while len(marks) > FENCES_MIN and marks[oldest := next(iter(marks))][1] < at_ms - FENCE_MS:
            del marks[oldest]

    def dump_state(self) -> tuple[Fence, ...]:
        """Return the state for a snapshot. The constructor restores it."""
        return tuple((*key, *mark) for key, mark in self._marks.items())
