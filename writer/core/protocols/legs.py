"""One partition's legs of the cross-partition transfers that take individual steps.

This module owns unfinished legs, holds and locks; the tables in `contracts.protocols` define what
steps do to them. Ordering and time are left to the partition and the machine.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from itertools import islice
from operator import attrgetter
from typing import Final

from msgspec import Struct, msgpack
from msgspec.structs import replace

from contracts.accounts import Accounts
from contracts.coordination import CREDIT_STEPS, Coordination, Step
from contracts.identifiers import IdempotencyKey
from contracts.limits import DUE_EVENTS_MAX, HOLD_MS
from contracts.messages.events import (
    Event,
    StepRejected,
    StepTaken,
    TransferFinished,
    TransferStarted,
)
from contracts.messages.steps import StepResponse, TakeStep
from contracts.postings import LegEvent, account_of, leg_postings, move_of
from contracts.protocols import ABORTING_STEPS, ALREADY_TAKEN, MOVES, PROTOCOLS
from contracts.protocols.lifecycle import FINAL, LegState, Move
from contracts.rejections import Rejection
from writer.core.checks import check_leg
from writer.core.idempotency import HasContent, HasKey, IdempotencyStore
from writer.core.rules import Blocked

_LOCKED: Final = LegState.LOCKED  # an enum's member costs more to look up
RETURNABLE: Final = frozenset({LegState.DEBITED, LegState.HELD})
"""States of a payer's leg in which the amount is not available, but may come back."""

Content = tuple[str, str, int, str, str]
"""(payer, payee, amount in minor units, currency, transaction id): the leading fields of steps and
events.
"""


Lane = tuple[int, bool]
"""A destination: the payee's partition, and whether the coordinator is needed."""

LANE_TRANSFERS_MAX: Final = 4_096
"""Unfinished coordinated transfers, or transactions, that one partition may have per destination.
It is a bulkhead, as OUTBOX_TRANSFERS_MAX is for choreography.
"""


class Leg(Struct, array_like=True):
    """One leg of an unfinished transfer."""

    from_account_id: str
    to_account_id: str
    amount_minor: int
    currency: str
    transaction_id: str
    reference: str
    coordination: Coordination
    """NONE on the payee's leg, which doesn't need to know the protocol."""
    started_at_ms: int
    state: LegState
    ticks: int = 0
    """Ticks since the last progress. Not derived from events."""


class _Snapshot(Struct, frozen=True, array_like=True):
    """The state in a snapshot."""

    payers: list[Leg]
    payees: list[Leg]
    locked: list[int]
    hold_ends_ms: list[tuple[IdempotencyKey, int]]


class Legs:
    """A partition's unfinished legs. They post to its accounts and end in its idempotency store."""

    def __init__(self, accounts: Accounts, outcomes: IdempotencyStore) -> None:
        self._accounts = accounts
        self._outcomes = outcomes
        self.payers: dict[IdempotencyKey, Leg] = {}
        """Legs of transfers that started here, oldest first."""
        self.payees: dict[IdempotencyKey, Leg] = {}
        """Legs of transfers whose payee is here."""
        self.locked: set[int] = set()
        """Numbers of the accounts that are locked."""
        self.released: list[int] = []
        """Numbers of accounts that were unlocked. The machine removes them from the list."""
        self._hold_ends_ms: dict[IdempotencyKey, int] = {}
        """Hold expiry times, Unix ms. Sorted, because all holds have the same lifetime."""
        self.voted_minor: dict[int, int] = {}
        """By account number, the headroom that a payee's 2PC vote relies on. Credits don't wait for
        the lock, so they must leave this much.
        """
        self.reserved_minor = Counter[int]()
        """By account number, the part of `incoming` that is reserved for TCC credits."""
        self._returnable: dict[int, dict[IdempotencyKey, int]] = {}
        """By payer's number, the debits and holds that may be undone, with their sequences."""

    def _find(self, key: IdempotencyKey) -> Leg | None:
        return self.payers.get(key) or self.payees.get(key)

    # --- decide ---

    def expired(self, at_ms: int) -> list[Event]:
        """Return the events that end expired holds, DUE_EVENTS_MAX at most."""
        events: list[Event] = []
        for key, ends_ms in islice(self._hold_ends_ms.items(), DUE_EVENTS_MAX):
            if ends_ms > at_ms:
                break
            events.append(TransferFinished(*key, Step.EXPIRE_DEBIT, Rejection.HOLD_EXPIRED))
        return events

    def blocked(self, *account_ids: str) -> Blocked | None:
        """Return the first of the accounts that is locked, None if all can be used."""
        if self.locked:
            for account_id in account_ids:
                number = self._accounts.numbers.get(account_id)
                if number is not None and number in self.locked:
                    return Blocked(number)
        return None

    def has_debit(self, payer: int, sequence: int) -> bool:
        """Return whether a debit or hold of an account, up to a sequence, may still be undone."""
        debits = self._returnable.get(payer)
        return debits is not None and next(iter(debits.values())) <= sequence

    def check(self, account_id: str, move: Move, transfer: HasContent) -> Rejection | None:
        """Run `check_leg`, and keep a credit from taking the headroom of a vote."""
        accounts, amount_minor = self._accounts, transfer.amount_minor
        reason = check_leg(accounts, account_id, move, amount_minor, transfer.currency)
        if reason is None and move.receives and self.voted_minor:
            number = accounts.numbers[account_id]
            if amount_minor + self.voted_minor.get(number, 0) > accounts.headroom_minor(number):
                return Rejection.BALANCE_LIMIT_EXCEEDED
        return reason

    def decide(self, request: TakeStep) -> Event | Blocked | None:
        """Return the event that a step causes, or None if it was already taken or rejected.

        Only a vote or a first debit waits for a locked account. Other steps never take away funds
        or headroom that a vote relied on. A credit that waited could deadlock with a vote that
        waits for the outcome of that credit's transfer (`shortfalls`).
        """
        state = self._state(request)
        move = MOVES.get((state, request.step))
        if move is None or (state is LegState.ABSENT and self._outcomes.find(*key_of(request))):
            return None
        reason = None
        if move.may_be_rejected:
            account_id = account_of(request)
            blocked = self.blocked(account_id)
            if blocked is not None and (move.to is _LOCKED or not move.receives):
                return blocked
            reason = self.check(account_id, move, request)
        if request.step in CREDIT_STEPS:
            if reason is not None:
                return StepRejected(request.step, *content_of(request), reason, request.reference)
        elif reason is not None:
            return TransferFinished(*key_of(request), request.step, reason)
        elif move.to in FINAL:
            aborts = move.to is LegState.UNDONE
            assert aborts == (request.reason is not None), "an abort has a reason"
            return TransferFinished(*key_of(request), request.step, request.reason)
        return StepTaken(request.step, *content_of(request), request.reference)

    def decide_response(self, response: StepResponse) -> Event | None:
        """Return the payer's own next step after a response, or None if the response is stale.

        Only a choreography that an earlier version left unfinished gets responses here.
        """
        leg = self.payers.get(key_of(response))
        if leg is None or PROTOCOLS[leg.coordination].requests.get(leg.state) is not response.step:
            return None
        step = PROTOCOLS[leg.coordination].reactions[response.step, response.reason is None]
        return TransferFinished(*key_of(response), step, response.reason)

    def respond(self, request: TakeStep, event: Event | None) -> StepResponse | None:
        """Return the response to a step request, or None if the step arrived out of order.

        `event` is the event that the step caused, or None for a duplicate.
        """
        if event is None:
            return self._replay_response(request)
        reason = None
        if (
            isinstance(event, StepRejected | TransferFinished)
            and request.step not in ABORTING_STEPS
        ):
            reason = event.reason
        return StepResponse(request.step, *key_of(request), reason)

    def _replay_response(self, request: TakeStep) -> StepResponse | None:
        outcome = self._outcomes.find(*key_of(request))
        if outcome is None:
            is_taken = (self._state(request), request.step) in ALREADY_TAKEN
            return StepResponse(request.step, *key_of(request), None) if is_taken else None
        if request.step in ABORTING_STEPS:
            return StepResponse(request.step, *key_of(request), None) if outcome.reason else None
        return StepResponse(request.step, *key_of(request), outcome.reason)

    def _state(self, request: TakeStep) -> LegState:
        leg = self._find(key_of(request))
        return LegState.ABSENT if leg is None else leg.state

    # --- evolve ---

    def start(self, event: TransferStarted, at_ms: int) -> None:
        """Begin the payer's leg."""
        state = self._post(event, None)
        leg = Leg(*content_of(event), event.reference, event.coordination, at_ms, state)
        self.payers[key_of(event)] = leg
        self._track(leg, 0)

    def apply_step(self, event: StepTaken, sequence: int, at_ms: int) -> None:
        """Apply a step to either leg. The payee's leg may begin or end with it."""
        key = key_of(event)
        leg = self._find(key)
        state = self._post(event, leg)
        if leg is not None:
            self._untrack(leg)
        self._hold_ends_ms.pop(key, None)
        if state in FINAL:
            assert key not in self.payers, "a payer's leg ends with the transfer"
            self.payees.pop(key, None)
            aborted = state is LegState.UNDONE
            self._outcomes.insert(event, sequence, Rejection.CANCELLED if aborted else None)
            return
        if leg is None:
            leg = Leg(*content_of(event), event.reference, Coordination.NONE, at_ms, state)
            self.payees[key] = leg
        leg.state = state
        leg.ticks = 0
        self._track(leg, sequence)
        if state is LegState.HELD:
            self._hold_ends_ms[key] = at_ms + HOLD_MS

    def finish(self, event: TransferFinished, sequence: int) -> Leg:
        """End the payer's leg, and with it the transfer. Return the leg."""
        key = key_of(event)
        leg = self.payers.pop(key)
        state = self._post(event, leg)
        assert state in FINAL, "a transfer ends with a last step"
        self._untrack(leg)
        self._hold_ends_ms.pop(key, None)
        self._outcomes.insert(leg, sequence, event.reason)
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

    def _track(self, leg: Leg, sequence: int) -> None:
        """Index what a leg sets aside in its current state. `sequence` is 0 if it is long past."""
        numbers = self._accounts.numbers
        if leg.state in RETURNABLE:
            self._returnable.setdefault(numbers[leg.from_account_id], {})[key_of(leg)] = sequence
        elif leg.state is LegState.RESERVED:
            self.reserved_minor[numbers[leg.to_account_id]] += leg.amount_minor
        elif leg.state is _LOCKED and leg.coordination is Coordination.NONE:
            self.voted_minor[numbers[leg.to_account_id]] = leg.amount_minor

    def _untrack(self, leg: Leg) -> None:
        numbers = self._accounts.numbers
        if leg.state in RETURNABLE:
            payer = numbers[leg.from_account_id]
            del self._returnable[payer][key_of(leg)]
            if not self._returnable[payer]:
                del self._returnable[payer]
        elif leg.state is LegState.RESERVED:
            payee = numbers[leg.to_account_id]
            self.reserved_minor[payee] -= leg.amount_minor
            if not self.reserved_minor[payee]:
                del self.reserved_minor[payee]
        elif leg.state is _LOCKED and leg.coordination is Coordination.NONE:
            del self.voted_minor[numbers[leg.to_account_id]]

    # --- snapshots ---

    def dump_state(self) -> Iterator[bytes]:
        """Return one lazily encoded chunk. Legs are mutable, so they are copied now."""
        frozen = _Snapshot(
            payers=[replace(leg, ticks=0) for leg in self.payers.values()],
            payees=[replace(leg, ticks=0) for leg in self.payees.values()],
            locked=sorted(self.locked),
            hold_ends_ms=[*self._hold_ends_ms.items()],
        )
        return map(msgpack.encode, [frozen])

    def load_state(self, chunk: bytes) -> None:
        """Restore the output of `dump_state`, after the accounts."""
        frozen = msgpack.decode(chunk, type=_Snapshot)
        self.payers.update((key_of(leg), leg) for leg in frozen.payers)
        self.payees.update((key_of(leg), leg) for leg in frozen.payees)
        self.locked.update(frozen.locked)
        self._hold_ends_ms.update(frozen.hold_ends_ms)
        for leg in (*frozen.payers, *frozen.payees):
            self._track(leg, 0)


key_of: Callable[[HasKey], IdempotencyKey] = attrgetter("from_account_id", "transaction_id")
"""Returns the idempotency key of a message or event."""

content_of: Callable[[HasContent], Content] = attrgetter(
    "from_account_id", "to_account_id", "amount_minor", "currency", "transaction_id"
)
"""Returns the fields that define a transfer."""
