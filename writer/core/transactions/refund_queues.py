"""The order of the refunds that wait, so that none is overtaken forever.

What a payment paid between two accounts is the *bound* of the refunds between them. A refund that
waits in a partition, for whatever reason, has a place in the queue of each bound that it needs
there. `refunds` decides whether a bound is contested, and only then does the order matter:

1. Forced refunds go first. They overtake all other waiting refunds, but none that is in flight.
2. Callers take turns (round robin). A caller's waiting refunds are its *backlog*. A refund draws a
   ticket once it is the oldest of its backlog in all of its queues, and the lowest ticket goes
   first. So a whole backlog counts as one refund.

All queues share the order of the tickets, so no refunds wait for each other in a cycle. None of
this is journaled: a waiting refund is undecided, and its sender resends it.
"""

from collections.abc import Callable, Iterable
from itertools import count
from math import inf
from typing import Final

from msgspec import Struct

from contracts.identifiers import IdempotencyKey
from contracts.limits import DESTINATION_TRANSFERS_MAX, IDLE_TICKS_MAX
from contracts.messages.commands import Transaction, is_forced
from writer.core.accounts.keys import key_of
from writer.core.occupancy import Occupancy
from writer.core.rules import AwaitsRefund, RefundRequest, caller_name

_CALLER_REFUNDS_MAX: Final = 2 * DESTINATION_TRANSFERS_MAX
"""Refunds of one caller that keep a place. Any more still wait, and try again when resent."""

_NO_TICKET: Final = inf
"""Sorts after every ticket."""

NeedsByBound = dict[bytes, int]
"""By the fingerprint of each bound, the amount that one refund needs of it, in minor units."""

RefundId = Transaction | IdempotencyKey
"""What tells waiting refunds apart: see `refund_id_of`."""


class _BacklogKey(Struct, frozen=True):
    """Identifies a backlog. A caller has one for its forced refunds, and one for its others."""

    caller_name: str
    is_forced: bool


class _WaitingRefund(Struct):
    """A refund that has a place in the queue of each bound that it needs."""

    request: RefundRequest
    backlog_key: _BacklogKey
    needs: NeedsByBound
    ticket: float = _NO_TICKET
    idle_ticks: int = 0
    """Ticks since the refund was last told to wait, which happens whenever it is resent."""


class _Queue(Struct):
    """The waiting refunds that need one bound."""

    backlogs: dict[_BacklogKey, dict[RefundId, _WaitingRefund]] = {}
    """The refunds of each backlog, oldest first. An empty backlog is removed."""
    needed_minor: int = 0
    """What all of these refunds together need of the bound."""

    def oldest(self, backlog_key: _BacklogKey) -> _WaitingRefund:
        """Return the oldest refund of a backlog."""
        return next(iter(self.backlogs[backlog_key].values()))

    def first(self) -> _WaitingRefund:
        """Return the refund whose turn it is."""
        return min(map(self.oldest, self.backlogs), key=_turn_order)


def _turn_order(refund: _WaitingRefund) -> tuple[bool, float]:
    """Return a sort key that puts forced refunds first, and then lower tickets."""
    return not refund.backlog_key.is_forced, refund.ticket


class RefundQueues:
    """One partition's waiting refunds, in a queue for each bound."""

    def __init__(self, wake: Callable[[AwaitsRefund], None]) -> None:
        """`wake` has a waiting refund decided again."""
        self._wake = wake
        self._waiting: dict[RefundId, _WaitingRefund] = {}
        self._queues: dict[bytes, _Queue] = {}
        """By the fingerprint of a bound. An empty queue is removed."""
        self._occupancy = Occupancy(_CALLER_REFUNDS_MAX)
        self._tickets = count()

    def __bool__(self) -> bool:
        """Return whether any refund waits."""
        return bool(self._waiting)

    def needed_by_others_minor(self, request: RefundRequest, bound: bytes) -> int:
        """Return what the other waiting refunds need of one of a refund's bounds."""
        queue = self._queues.get(bound)
        if queue is None:
            return 0
        refund = self._waiting.get(refund_id_of(request))
        own_minor = 0 if refund is None else refund.needs[bound]
        return queue.needed_minor - own_minor

    def is_turn_of(self, request: RefundRequest, bound: bytes) -> bool:
        """Return whether no waiting refund goes before this one in the queue of a bound."""
        queue = self._queues.get(bound)
        if queue is None:
            return True
        first = queue.first()
        if is_forced(request.terms) and not first.backlog_key.is_forced:
            return True
        return refund_id_of(first.request) == refund_id_of(request)

    def join(self, request: RefundRequest, needs: NeedsByBound) -> None:
        """Queue a refund that must wait. One that is queued already keeps its place."""
        refund_id = refund_id_of(request)
        if refund_id in self._waiting:
            self._waiting[refund_id].idle_ticks = 0
            return
        backlog_key = _BacklogKey(caller_name(request), is_forced(request.terms))
        if not self._occupancy.try_add(refund_id, backlog_key.caller_name):
            return
        refund = _WaitingRefund(request, backlog_key, needs)
        self._waiting[refund_id] = refund
        for bound, amount_minor in needs.items():
            queue = self._queues.setdefault(bound, _Queue())
            backlog = queue.backlogs.setdefault(backlog_key, {})
            backlog[refund_id] = refund
            queue.needed_minor += amount_minor
        self._draw_ticket(refund)

    def leave(self, refund_id: RefundId) -> None:
        """Remove a refund if it is queued, and wake the refunds whose turn may have come."""
        refund = self._waiting.pop(refund_id, None)
        if refund is None:
            return
        self._occupancy.remove(refund_id)

        # Take the refund out of each queue, and note which one is now the oldest of its backlog.
        backlog_key = refund.backlog_key
        successors = []
        for bound, amount_minor in refund.needs.items():
            queue = self._queues[bound]
            queue.needed_minor -= amount_minor
            backlog = queue.backlogs[backlog_key]
            del backlog[refund_id]
            if backlog:
                successors.append(queue.oldest(backlog_key))
            else:
                del queue.backlogs[backlog_key]
            if not queue.backlogs:
                del self._queues[bound]

        for successor in successors:
            self._draw_ticket(successor)
        self._wake(AwaitsRefund(refund.request))  # another copy of the request may still wait
        self.wake_first(refund.needs)

    def wake_first(self, bounds: Iterable[bytes]) -> None:
        """Have the first waiting refund of each bound decided again."""
        for bound in bounds:
            if queue := self._queues.get(bound):
                self._wake(AwaitsRefund(queue.first().request))

    def tick(self) -> None:
        """Forget the refunds that are no longer resent."""
        for refund_id, refund in list(self._waiting.items()):
            refund.idle_ticks += 1
            if refund.idle_ticks > IDLE_TICKS_MAX:
                self.leave(refund_id)

    def _draw_ticket(self, refund: _WaitingRefund) -> None:
        """Give a refund a ticket if it has none, and is its backlog's oldest in all its queues."""
        if refund.ticket != _NO_TICKET:
            return
        queues = (self._queues[bound] for bound in refund.needs)
        if all(queue.oldest(refund.backlog_key) is refund for queue in queues):
            refund.ticket = next(self._tickets)
            # The refund now goes before those without a ticket, so its turn may have come.
            self._wake(AwaitsRefund(refund.request))


def refund_id_of(request: RefundRequest) -> RefundId:
    """Return what identifies a waiting refund.

    A refund that has begun has claimed its idempotency key, which therefore identifies it. Until
    then, commands with different content may wait under one key, so the whole command is the id.
    """
    return request if isinstance(request, Transaction) else key_of(request)
