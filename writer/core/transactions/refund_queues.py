"""The order of the refunds that wait, so that none is overtaken forever.

Once a refund waits in a partition, for whatever reason, all later refunds of the same payment queue
behind it. Those in flight then end, and none takes their place. Callers take turns (round robin),
so a payee's backlog delays a chargeback by one refund and by those in flight.

Only the first of a queue can wait for anything but its turn, and what it waits for is in no queue
behind it. So there is no deadlock. None of this is journaled: a waiting refund is undecided, and
its sender resends it.
"""

from collections.abc import Callable
from typing import Final

from contracts.identifiers import IdempotencyKey
from contracts.limits import DESTINATION_TRANSFERS_MAX, IDLE_TICKS_MAX
from contracts.messages.commands import Refund
from writer.core.occupancy import Occupancy
from writer.core.rules import AwaitsRefund, RefundRequest, caller_name

_CALLER_REFUNDS_MAX: Final = 2 * DESTINATION_TRANSFERS_MAX
"""Refunds of one caller that keep a place. Any more still wait, and try again when resent."""

_Queue = dict[str, dict[RefundRequest, int]]
"""By caller, in the order of their turns: its refunds, oldest first, each with its idle ticks."""


class RefundQueues:
    """One partition's waiting refunds, in a queue for each original payment."""

    def __init__(self, wake: Callable[[AwaitsRefund], None]) -> None:
        self._wake = wake
        self._queues: dict[IdempotencyKey, _Queue] = {}
        self._occupancy = Occupancy(_CALLER_REFUNDS_MAX)

    def __bool__(self) -> bool:
        """Return whether any refund waits."""
        return bool(self._queues)

    def is_turn_of(self, request: RefundRequest) -> bool:
        """Return whether no other refund of the same payment goes first."""
        queue = self._queues.get(_original_of(request))
        return queue is None or _first(queue) == request

    def join(self, request: RefundRequest) -> None:
        """Queue a refund that must wait. One that is queued already keeps its place."""
        caller = caller_name(request)
        if self._occupancy.try_add(request, caller):
            queue = self._queues.setdefault(_original_of(request), {})
            queue.setdefault(caller, {})[request] = 0

    def leave(self, request: RefundRequest) -> None:
        """Remove a refund if it is queued. If it was the first, the next caller has its turn."""
        original = _original_of(request)
        caller = caller_name(request)
        queue = self._queues.get(original, {})
        requests = queue.get(caller, {})
        if request not in requests:
            return
        was_first = _first(queue) == request
        del requests[request]
        self._occupancy.remove(request)
        if not requests:
            del queue[caller]
        elif was_first:
            queue[caller] = queue.pop(caller)
        if not queue:
            del self._queues[original]
        self._wake(AwaitsRefund(request))  # a copy of it may still wait
        if was_first:
            self.wake_first(original)

    def pass_turn(self, request: RefundRequest) -> None:
        """Let the next caller go first, if this is a refund whose turn it is.

        That is for one that found no room to wait for a lock, and so may never get the lock.
        """
        if not isinstance(request.terms, Refund):
            return
        original = _original_of(request)
        queue = self._queues.get(original, {})
        if len(queue) > 1 and _first(queue) == request:
            caller = caller_name(request)
            queue[caller] = queue.pop(caller)
            self.wake_first(original)

    def wake_first(self, original: IdempotencyKey) -> None:
        """Have the first waiting refund of a payment decided again."""
        if queue := self._queues.get(original):
            self._wake(AwaitsRefund(_first(queue)))

    def tick(self) -> None:
        """Forget the refunds that are no longer resent."""
        abandoned = []
        for queue in self._queues.values():
            for requests in queue.values():
                for request, idle_ticks in requests.items():
                    requests[request] = idle_ticks + 1
                    if idle_ticks >= IDLE_TICKS_MAX:
                        abandoned.append(request)
        for request in abandoned:
            self.leave(request)


def _first(queue: _Queue) -> RefundRequest:
    requests = next(iter(queue.values()))
    return next(iter(requests))


def _original_of(request: RefundRequest) -> IdempotencyKey:
    assert isinstance(request.terms, Refund), "only refunds are queued"
    return request.terms.from_account_id, request.terms.transaction_id
