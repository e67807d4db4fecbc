"""One partition's sides of transfers to and from other partitions.

Owns unfinished sides, holds and locks. The tables of `contracts.protocols` say what steps do to
them. Knows neither order nor time: partition and machine settle those.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Final, Protocol

from msgspec import Struct, msgpack
from msgspec.structs import replace

from contracts.accounts import Accounts
from contracts.coordination import CREDIT_STEPS, Coordination, Step
from contracts.identifiers import IdempotencyKey
from contracts.limits import DUE_EVENTS_MAX, HOLD_MS, RESEND_TICKS, RESEND_TICKS_MAX
from contracts.messages.events import (
    Event,
    StepRejected,
    StepTaken,
    TransferFinished,
    TransferStarted,
)
from contracts.messages.steps import StepResponse, TakeStep
from contracts.postings import LegEvent, account_of, leg_postings, move_of
from contracts.protocols import GIVING_UP, MOVES, PROTOCOLS, TAKEN_BEFORE
from contracts.protocols.lifecycle import FINAL, LegState
from contracts.rejections import Rejection
from writer.core.idempotency import Contents, IdempotencyStore, Naming
from writer.core.rejections import rejection_of_move
from writer.core.rules import Blocked

_LOCKED: Final = LegState.LOCKED  # an enum's member costs more to look up

Content = tuple[str, str, int, str, str]
"""(payer, payee, amount in minor units, currency, transaction id): the first fields of steps and
events."""


Lane = tuple[int, bool]
"""A destination: the payee's partition, and whether the coordinator is needed."""

LANE_TRANSFERS_MAX: Final = 4_096
"""Unfinished transfers that one partition may have to one destination. Transfers to a partition without
a leader stay unfinished, and leave room for all others."""


class Leg(Struct, array_like=True):
    """One side of an unfinished transfer."""

    from_account_id: str
    to_account_id: str
    amount_minor: int
    currency: str
    transaction_id: str
    reference: str
    coordination: Coordination
    """NONE on the payee's side, which need not know."""
    started_at_ms: int
    state: LegState
    ticks: int = 0
    """Ticks since the last progress. Not made by events."""


class _Frozen(Struct, frozen=True, array_like=True):
    """The state in a snapshot."""

    payers: list[Leg]
    payees: list[Leg]
    locked: list[int]
    hold_ends_ms: list[tuple[IdempotencyKey, int]]


class Ticking(Protocol):
    """A transfer that waits for another partition."""

    ticks: int


class Legs:
    """All unfinished sides of one partition. They change its accounts and end in its outcomes."""

    def __init__(self, accounts: Accounts, outcomes: IdempotencyStore) -> None:
        self._accounts = accounts
        self._outcomes = outcomes
        self.payers: dict[IdempotencyKey, Leg] = {}
        """Sides of transfers that were started here, the oldest first."""
        self.payees: dict[IdempotencyKey, Leg] = {}
        """Sides of transfers whose payee is here."""
        self.locked: set[int] = set()
        """Numbers of the accounts that are locked."""
        self.released: list[int] = []
        """Numbers of accounts that were unlocked. The machine removes them from the list."""
        self._hold_ends_ms: dict[IdempotencyKey, int] = {}
        """When holds expire, Unix ms. Sorted, because all holds last equally long."""

    def _find(self, name: IdempotencyKey) -> Leg | None:
        return self.payers.get(name) or self.payees.get(name)

    # --- decide ---

    def expired(self, at_ms: int) -> list[Event]:
        """Return the events that end expired holds, DUE_EVENTS_MAX at most."""
        events: list[Event] = []
        for name, ends_ms in islice(self._hold_ends_ms.items(), DUE_EVENTS_MAX):
            if ends_ms > at_ms:
                break
            events.append(TransferFinished(*name, Step.EXPIRE_DEBIT, Rejection.HOLD_EXPIRED))
        return events

    def blocked(self, *account_ids: str) -> Blocked | None:
        """Return the first of the accounts that is locked, None if all can be used."""
        if self.locked:
            for account_id in account_ids:
                number = self._accounts.numbers.get(account_id)
                if number is not None and number in self.locked:
                    return Blocked(number)
        return None

    def decide(self, request: TakeStep) -> Event | Blocked | None:
        """Return the event that a step causes; None if it was taken or rejected before.

        Only a first step waits for a locked account. Later ones never take away funds or room that
        a vote relied on.
        """
        state = self._state(request)
        move = MOVES.get((state, request.step))
        if move is None or (state is LegState.ABSENT and self._outcomes.find(*key_of(request))):
            return None
        reason = None
        if move.may_be_rejected:
            account_id = account_of(request)
            blocked = self.blocked(account_id)
            if blocked is not None:
                return blocked
            reason = rejection_of_move(
                self._accounts, account_id, move, request.amount_minor, request.currency
            )
        if request.step in CREDIT_STEPS:
            if reason is not None:
                return StepRejected(request.step, *content_of(request), reason, request.reference)
        elif reason is not None:
            return TransferFinished(*key_of(request), request.step, reason)
        elif move.to in FINAL:
            gives_up = move.to is LegState.UNDONE
            assert gives_up == (request.reason is not None), "giving up has a reason"
            return TransferFinished(*key_of(request), request.step, request.reason)
        return StepTaken(request.step, *content_of(request), request.reference)

    def decide_response(self, response: StepResponse) -> Event | None:
        """Return the payer's own next step after an answer to it, None if the answer is late."""
        leg = self.payers.get(key_of(response))
        if leg is None or PROTOCOLS[leg.coordination].asks.get(leg.state) is not response.step:
            return None
        step = PROTOCOLS[leg.coordination].reactions[response.step, response.reason is None]
        return TransferFinished(*key_of(response), step, response.reason)

    def respond(self, request: TakeStep, event: Event | None) -> StepResponse | None:
        """Return the answer to a request for a step, None if the step came out of order.

        The event is the one that the step caused, None for a repeat.
        """
        if event is None:
            return self._response_again(request)
        reason = None
        if isinstance(event, StepRejected | TransferFinished) and request.step not in GIVING_UP:
            reason = event.reason
        return StepResponse(request.step, *key_of(request), reason)

    def _response_again(self, request: TakeStep) -> StepResponse | None:
        outcome = self._outcomes.find(*key_of(request))
        if outcome is None:
            is_taken = (self._state(request), request.step) in TAKEN_BEFORE
            return StepResponse(request.step, *key_of(request), None) if is_taken else None
        if request.step in GIVING_UP:
            return StepResponse(request.step, *key_of(request), None) if outcome.reason else None
        return StepResponse(request.step, *key_of(request), outcome.reason)

    def _state(self, request: TakeStep) -> LegState:
        leg = self._find(key_of(request))
        return LegState.ABSENT if leg is None else leg.state

    # --- evolve ---

    def start(self, event: TransferStarted, at_ms: int) -> None:
        """Begin the payer's side."""
        state = self._post(event, None)
        leg = Leg(*content_of(event), event.reference, event.coordination, at_ms, state)
        self.payers[key_of(event)] = leg

    def apply_step(self, event: StepTaken, sequence: int, at_ms: int) -> None:
        """Apply a step to either side. The payee's side may begin or end with it."""
        name = key_of(event)
        leg = self._find(name)
        state = self._post(event, leg)
        self._hold_ends_ms.pop(name, None)
        if state in FINAL:
            assert name not in self.payers, "a payer's side ends with the transfer"
            self.payees.pop(name, None)
            gave_up = state is LegState.UNDONE
            self._outcomes.remember(event, sequence, Rejection.CANCELLED if gave_up else None)
            return
        if leg is None:
            leg = Leg(*content_of(event), event.reference, Coordination.NONE, at_ms, state)
            self.payees[name] = leg
        leg.state = state
        leg.ticks = 0
        if state is LegState.HELD:
            self._hold_ends_ms[name] = at_ms + HOLD_MS

    def finish(self, event: TransferFinished, sequence: int) -> Leg:
        """End the payer's side and with it the transfer. Return the side."""
        name = key_of(event)
        leg = self.payers.pop(name)
        state = self._post(event, leg)
        assert state in FINAL, "a transfer ends with a last step"
        self._hold_ends_ms.pop(name, None)
        self._outcomes.remember(leg, sequence, event.reason)
        return leg

    def _post(self, event: LegEvent, leg: Leg | None) -> LegState:
        """Apply an event's postings, lock or unlock its account, and return the leg's new state."""
        self._accounts.post(leg_postings(event, leg))
        state = move_of(event, leg).to
        if state is _LOCKED:
            number = self._accounts.numbers[account_of(event)]
            assert number not in self.locked, "one vote at a time"
            self.locked.add(number)
        elif leg is not None and leg.state is _LOCKED:
            number = self._accounts.numbers[account_of(event)]
            self.locked.remove(number)
            self.released.append(number)
        return state

    # --- snapshots ---

    def dump_state(self) -> Iterator[bytes]:
        """Return one chunk, which is made when it is read. Sides are copied: they change."""
        frozen = _Frozen(
            payers=[replace(each, ticks=0) for each in self.payers.values()],
            payees=[replace(each, ticks=0) for each in self.payees.values()],
            locked=sorted(self.locked),
            hold_ends_ms=[*self._hold_ends_ms.items()],
        )
        return map(msgpack.encode, [frozen])

    def load_state(self, chunk: bytes) -> None:
        """Restore a frozen state."""
        frozen = msgpack.decode(chunk, type=_Frozen)
        self.payers.update((key_of(leg), leg) for leg in frozen.payers)
        self.payees.update((key_of(leg), leg) for leg in frozen.payees)
        self.locked.update(frozen.locked)
        self._hold_ends_ms.update(frozen.hold_ends_ms)


def key_of(of: Naming) -> IdempotencyKey:
    """Return the name of the transfer that a message or event is about."""
    return of.from_account_id, of.transaction_id


def content_of(of: Contents) -> Content:
    """Return the fields that say what a transfer is."""
    return (
        of.from_account_id,
        of.to_account_id,
        of.amount_minor,
        of.currency,
        of.transaction_id,
    )


def count_tick(requester: Ticking) -> bool:
    """Count a tick, and return whether it is time to repeat the request for an answer."""
    requester.ticks += 1
    return requester.ticks == RESEND_TICKS or requester.ticks % RESEND_TICKS_MAX == 0
