"""The order of the refunds that wait, so that none is overtaken forever.

What a payment paid between two accounts is the *bound* of the refunds between them. A refund that
waits in a partition, for whatever reason, has a place in the queue of each bound that it needs
there. `refunds` decides whether a bound is contested, and only then does the order matter:

1. Forced refunds go first. They pass all that wait, but none that is in flight.
2. Callers take turns (round robin). A refund draws a ticket once it is its caller's oldest in all
   of its queues, and the lowest ticket goes first. So a caller's backlog counts as one refund.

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

Claims = dict[bytes, int]
"""By the fingerprint of a bound, what a refund needs of it in minor units."""

Identity = Transaction | IdempotencyKey
"""What tells waiting refunds apart: see `identity_of`."""


class _Sender(Struct, frozen=True):
    """A caller's forced refunds, or its other ones. Each kind keeps its order of arrival."""

    caller_name: str
    is_forced: bool


class _Place(Struct):
    """A waiting refund."""

    request: RefundRequest
    sender: _Sender
    claims: Claims
    ticket: float = inf
    """Infinite until it is drawn."""
    idle_ticks: int = 0


class _Queue(Struct):
    """The refunds that wait with a claim on one bound."""

    places: dict[_Sender, dict[Identity, _Place]] = {}
    """Each sender's refunds, oldest first."""
    claimed_minor: int = 0

    def oldest(self, sender: _Sender) -> _Place:
        return next(iter(self.places[sender].values()))

    def first(self) -> _Place:
        candidates = map(self.oldest, self.places)
        return min(candidates, key=lambda place: (not place.sender.is_forced, place.ticket))


class RefundQueues:
    """One partition's waiting refunds, in a queue for each bound."""

    def __init__(self, wake: Callable[[AwaitsRefund], None]) -> None:
        self._wake = wake
        self._places: dict[Identity, _Place] = {}
        self._queues: dict[bytes, _Queue] = {}
        self._occupancy = Occupancy(_CALLER_REFUNDS_MAX)
        self._tickets = count()

    def __bool__(self) -> bool:
        """Return whether any refund waits."""
        return bool(self._places)

    def claimed_by_others_minor(self, request: RefundRequest, bound: bytes) -> int:
        """Return what the other waiting refunds need of one of a refund's bounds."""
        queue = self._queues.get(bound)
        if queue is None:
            return 0
        place = self._places.get(identity_of(request))
        own_minor = 0 if place is None else place.claims[bound]
        return queue.claimed_minor - own_minor

    def is_turn_of(self, request: RefundRequest, bound: bytes) -> bool:
        """Return whether no waiting refund goes before this one in the queue of a bound."""
        queue = self._queues.get(bound)
        if queue is None:
            return True
        first = queue.first()
        if is_forced(request.terms) and not first.sender.is_forced:
            return True
        return identity_of(first.request) == identity_of(request)

    def join(self, request: RefundRequest, claims: Claims) -> None:
        """Queue a refund that must wait. One that is queued already keeps its place."""
        identity = identity_of(request)
        if identity in self._places:
            self._places[identity].idle_ticks = 0
            return
        sender = _Sender(caller_name(request), is_forced(request.terms))
        if not self._occupancy.try_add(identity, sender.caller_name):
            return
        place = self._places[identity] = _Place(request, sender, claims)
        for bound, amount_minor in claims.items():
            queue = self._queues.setdefault(bound, _Queue())
            queue.places.setdefault(sender, {})[identity] = place
            queue.claimed_minor += amount_minor
        self._draw_ticket(place)

    def leave(self, identity: Identity) -> None:
        """Remove a refund if it is queued, and wake those whose turn may have come."""
        place = self._places.pop(identity, None)
        if place is None:
            return
        self._occupancy.remove(identity)
        sender = place.sender
        successors = []
        for bound, amount_minor in place.claims.items():
            queue = self._queues[bound]
            queue.claimed_minor -= amount_minor
            del queue.places[sender][identity]
            if queue.places[sender]:
                successors.append(queue.oldest(sender))
            else:
                del queue.places[sender]
            if not queue.places:
                del self._queues[bound]
        for successor in successors:
            self._draw_ticket(successor)
        self._wake(AwaitsRefund(place.request))  # a copy of it may still wait
        self.wake_first(place.claims)

    def wake_first(self, bounds: Iterable[bytes]) -> None:
        """Have the first waiting refund of each bound decided again."""
        for bound in bounds:
            if queue := self._queues.get(bound):
                self._wake(AwaitsRefund(queue.first().request))

    def tick(self) -> None:
        """Forget the refunds that are no longer resent."""
        for identity, place in [*self._places.items()]:
            place.idle_ticks += 1
            if place.idle_ticks > IDLE_TICKS_MAX:
                self.leave(identity)

    def _draw_ticket(self, place: _Place) -> None:
        """Give a refund a ticket if it has none, and is its sender's oldest in all its queues."""
        if place.ticket != inf:
            return
        if all(self._queues[bound].oldest(place.sender) is place for bound in place.claims):
            place.ticket = next(self._tickets)
            self._wake(AwaitsRefund(place.request))  # it now passes those that have no ticket


def identity_of(request: RefundRequest) -> Identity:
    """Return the key of a refund that has begun. Until then, several commands may have one key."""
    return request if isinstance(request, Transaction) else key_of(request)
