"""Request fencing: makes a provisional rejection final for the request that received it.

A provisional rejection depends on state that can change, and consumes no idempotency key. Another
copy of the same command could therefore succeed later: one that was delayed, one that waits for a
lock, or the very same one, which a new leader reads from the queue again.

A proxy numbers its copies in ascending order and reports such a rejection only for the newest one.
So it is enough to keep the highest rejected number of each proxy and caller, and to drop commands
at or below it. The proxy resends a dropped command under a new number if it still needs a result.
Fences are per caller and per kind of rejection, so that they delay few other commands: a rejected
void says nothing about the caller's batches, which it may have overtaken.

A fence is forgotten after FENCE_MS. The proxy checks that every copy's deadline is earlier than
that, or else doesn't report the rejection (`proxy.gateway.journal_clock.is_fenced`).

Fencing of stale leaders is a separate mechanism: see `contracts.chain`.
"""

from enum import IntEnum
from typing import Final

from msgspec import Struct

from contracts.limits import FENCE_MS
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

FENCES_MIN: Final = 4_096
"""How many of the newest fences are kept whatever their age.

Snapshots contain the fences, and `ewallet verify` compares them with a replay. So another value
would fail the audit of a wallet whose snapshots an earlier release wrote.
"""


class Fence(Struct, frozen=True, array_like=True, gc=False):
    """The latest provisional rejection of one kind, for one caller of one proxy."""

    proxy_id: str
    caller_name: str
    kind: FenceKind
    number: int
    """The number of the rejected request. Commands at or below it are dropped."""
    at_ms: int
    """When the request was rejected, Unix ms."""


class Fences:
    """The fences of one partition. They are derived from the journal, so they survive failover."""

    def __init__(self, fences: tuple[Fence, ...] = ()) -> None:
        self._fences = {(fence.proxy_id, fence.caller_name, fence.kind): fence for fence in fences}
        """Ordered by time, the oldest first."""

    def blocks(self, sender_id: str, caller: Caller | None, number: int, command: type) -> bool:
        """Return whether a command of this type must be dropped without a decision."""
        if not self._fences:
            return False
        caller_name = caller.name if caller else ""
        for kind in _FENCED_BY.get(command, ()):
            fence = self._fences.get((sender_id, caller_name, kind))
            if fence is not None and number <= fence.number:
                return True
        return False

    def advance(
        self, sender_id: str, caller: Caller | None, number: int, event: Event, at_ms: int
    ) -> None:
        """Record one of FENCING_EVENTS unless its reason is final, and forget expired fences."""
        reason = getattr(event, "reason", None)
        if reason is not None and reason not in PROVISIONAL:
            return
        caller_name = caller.name if caller else ""
        kind = FENCING_EVENTS[type(event)]
        key = sender_id, caller_name, kind
        self._fences.pop(key, None)  # so that the new fence goes to the end
        self._fences[key] = Fence(sender_id, caller_name, kind, number, at_ms)

        while len(self._fences) > FENCES_MIN:
            oldest_key, oldest = next(iter(self._fences.items()))
            if at_ms - oldest.at_ms <= FENCE_MS:
                break
            del self._fences[oldest_key]

    def dump_state(self) -> tuple[Fence, ...]:
        """Return the state for a snapshot. The constructor restores it."""
        return tuple(self._fences.values())
