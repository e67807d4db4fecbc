"""One partition's rules: the event that a message causes (decide), and its effect (evolve).

`decide` only reads, and `evolve` never rejects. Order, time and identity are settled before a
message gets here, so the same history and message always produce the same result. The coordinator
(`coordinator.py`) has the same interface.
"""

from collections import Counter
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import assert_never

from contracts.accounts import Accounts
from contracts.coordination import COORDINATED
from contracts.messages.commands import (
    Caller,
    ChangeAccount,
    CloseTimestamp,
    OpenAccount,
    Transfer,
)
from contracts.messages.events import (
    AccountChanged,
    AccountChangeRejected,
    AccountOpenDeduplicated,
    AccountOpened,
    AccountOpenRejected,
    CoordinationBegun,
    CoordinationTimedOut,
    EpochOpened,
    Event,
    StepRejected,
    StepResponseRecorded,
    StepTaken,
    TimestampClosed,
    TransferAwaited,
    TransferCompleted,
    TransferDeduplicated,
    TransferFinished,
    TransferForbidden,
    TransferRejected,
    TransferStarted,
)
from contracts.messages.steps import Coordinate, StepResponse, TakeStep, Tick
from contracts.partitions import COORDINATOR
from contracts.protocols import PROTOCOLS
from contracts.protocols.lifecycle import LegState
from contracts.rejections import KEY_NOT_CONSUMED, Rejection
from contracts.slot_map import SlotMap
from infra.storage.fingerprint_table import FingerprintTable
from writer.core.checks import check_leg, check_transfer
from writer.core.idempotency import IdempotencyStore
from writer.core.legs import (
    LANE_TRANSFERS_MAX,
    Lane,
    Leg,
    Legs,
    content_of,
    count_tick,
    key_of,
)
from writer.core.ownership import FormerOwners
from writer.core.rules import Blocked, Message, Outgoing


class Partition:
    """One partition's rules, and the state derived from its events."""

    def __init__(self, number: int, slots: SlotMap) -> None:
        self._number = number
        self._slots = slots
        self.accounts = Accounts()
        self.account_table = FingerprintTable()
        """Vectorised lookup of account numbers for batches. It may lack the newest accounts."""
        self.outcomes = IdempotencyStore()
        """The idempotency store: outcomes of transfers whose payer is here, and of credits to
        payees here. Their keys never overlap.
        """
        self._former_owners = FormerOwners()
        self.legs = Legs(self.accounts, self.outcomes)
        self.released = self.legs.released
        """Numbers of accounts that were unlocked. The machine removes them from the list."""
        self._lanes = Counter[Lane]()
        """The unfinished transfers that were started here, counted by destination."""

    @property
    def unfinished_count(self) -> int:
        """Number of transfers waiting for another partition. Ticks run while there are any."""
        return len(self.legs.payers)

    @property
    def oldest_started_at_ms(self) -> int:
        """When the oldest unfinished transfer was started, Unix ms; 0 if there is none."""
        oldest = next(iter(self.legs.payers.values()), None)
        return 0 if oldest is None else oldest.started_at_ms

    @property
    def full_lanes(self) -> list[Lane]:
        """Destinations at capacity, to which no more transfers can start."""
        return [lane for lane, count in self._lanes.items() if count >= LANE_TRANSFERS_MAX]

    def due(self, at_ms: int) -> list[Event]:
        """Return the time-triggered events (hold expiries), at most DUE_EVENTS_MAX.

        Evolve them before the next call.
        """
        return self.legs.expired(at_ms)

    def decide(self, message: Message) -> Event | Blocked | None:
        """Return the event that a message causes, or the locked account that it must wait for.

        Return None if it changes nothing, or if there is no capacity and its sender will resend it.
        """
        match message:
            case Transfer():
                return self._decide_transfer(message)
            case TakeStep():
                return self.legs.decide(message)
            case StepResponse():
                return self.legs.decide_response(message)
            case OpenAccount():
                return self._decide_opening(message)
            case ChangeAccount():
                return self._decide_change(message)
            case CloseTimestamp():
                return TimestampClosed()
            case Tick() | Coordinate():
                return None
            case _:
                assert_never(message)

    def allows(self, caller: Caller, event: Event) -> bool:
        """Return whether the caller may cause this event in the current state.

        Debits and account changes are authorised here, everything else in the proxy.
        """
        if isinstance(event, TransferCompleted | TransferStarted):
            return self.may_debit(caller, event.from_account_id)
        if isinstance(event, AccountChanged):
            return self.may_debit(caller, event.account_id)
        return True

    def evolve(self, event: Event, sequence: int, at_ms: int) -> None:  # noqa: C901  # a case per kind
        """Apply an event to the state. This never rejects."""
        match event:
            case TransferCompleted():
                numbers = self.accounts.numbers
                payer, payee = numbers[event.from_account_id], numbers[event.to_account_id]
                self.accounts.post_transfer(payer, payee, event.amount_minor)
                self.outcomes.insert(event, sequence, None)
            case StepTaken():
                self.legs.apply_step(event, sequence, at_ms)
            case TransferStarted():
                self.legs.start(event, at_ms)
                self._lanes[self._lane(event)] += 1
            case TransferFinished():
                leg = self.legs.finish(event, sequence)
                self._lanes[self._lane(leg)] -= 1
            case TransferRejected() | StepRejected():
                if event.reason not in KEY_NOT_CONSUMED:
                    self.outcomes.insert(event, sequence, event.reason)
            case AccountOpened():
                self.accounts.open(event, sequence, at_ms)
            case AccountChanged():
                self._change(event, sequence)
            case EpochOpened():
                self.outcomes.set_key(event.fingerprint_key)
            case (
                TransferDeduplicated()
                | TransferAwaited()
                | TransferForbidden()
                | AccountOpenDeduplicated()
                | AccountOpenRejected()
                | AccountChangeRejected()
                | TimestampClosed()
            ):
                pass
            case CoordinationBegun() | StepResponseRecorded() | CoordinationTimedOut():
                raise AssertionError("a coordinator's event in an account partition's journal")
            case _:
                raise AssertionError(f"this version can't apply {type(event).__name__}")

    def after(self, message: Message | None, event: Event | None) -> Iterable[Outgoing]:
        """Return the messages to send once an evolved event is durable.

        `message` is None if time caused the event; `event` is None if the message changed nothing.
        """
        if isinstance(event, TransferStarted):
            return self._requests_of([self.legs.payers[key_of(event)]])
        if isinstance(message, TakeStep):
            response = self.legs.respond(message, event)
            return () if response is None else (Outgoing(message.reply_to, response),)
        if isinstance(message, Tick):
            overdue = [leg for leg in self.legs.payers.values() if count_tick(leg)]
            return self._requests_of(overdue)
        return ()

    def pending_requests(self) -> Iterable[Outgoing]:
        """Return every request that other partitions have yet to respond to. Changes no state."""
        return self._requests_of(self.legs.payers.values())

    def check(self) -> None:
        """Assert that posted balances and the amounts sent to other partitions sum to 0."""
        self.accounts.check()

    def dump_state(self) -> Iterator[bytes]:
        """Check the current state, and return it as lazily encoded chunks.

        The call itself copies only mutable data: 20 ms for a million accounts. Another thread may
        read the chunks, and later changes don't show in them. Equal states produce equal chunks.
        """
        self.check()
        small = [self.outcomes.dump_state(), self._former_owners.dump_state()]
        return chain(small, self.legs.dump_state(), self.accounts.dump_state())

    def load_state(self, chunks: Iterator[bytes]) -> None:
        """Restore the output of `dump_state` into a fresh partition. Discard it if this fails."""
        self.outcomes.load_state(next(chunks))
        self._former_owners.load_state(next(chunks))
        self.legs.load_state(next(chunks))
        self.accounts.load_state(chunks)
        for leg in self.legs.payers.values():
            self._lanes[self._lane(leg)] += 1

    def _requests_of(self, legs: Iterable[Leg]) -> list[Outgoing]:
        """Return the requests that these payer legs send in their current states."""
        requests = []
        for leg in legs:
            step = PROTOCOLS[leg.coordination].requests.get(leg.state)
            if step is not None:
                payee = self._slots.partition_of(leg.to_account_id)
                request = TakeStep(step, *content_of(leg), self._number, reference=leg.reference)
                requests.append(Outgoing(payee, request))
            elif leg.state is LegState.STARTED:
                message = Coordinate(*content_of(leg), leg.coordination, leg.reference)
                requests.append(Outgoing(COORDINATOR, message))
        return requests

    # --- opening and changing an account ---

    def _decide_opening(self, command: OpenAccount) -> Event:
        # Checks run in the order of the Rejection enum: the first failure wins.
        if not self.owns(command.account_id):
            return AccountOpenRejected(command.account_id, Rejection.WRONG_PARTITION)
        accounts = self.accounts
        number = accounts.numbers.get(command.account_id)
        wanted = (command.currency, command.overdraft_limit_minor, command.owner)
        if number is None:
            return AccountOpened(command.account_id, *wanted)
        if wanted == (
            accounts.currency(number),
            accounts.overdraft_limit_minor[number],
            accounts.owner[number],
        ):
            return AccountOpenDeduplicated(command.account_id, accounts.opened_sequence[number])
        return AccountOpenRejected(command.account_id, Rejection.ACCOUNT_EXISTS)

    def _decide_change(self, command: ChangeAccount) -> Event | Blocked:
        if not self.owns(command.account_id):
            return AccountChangeRejected(command.account_id, Rejection.WRONG_PARTITION)
        caller = command.caller
        if caller is not None and not self.may_debit(caller, command.account_id):
            return AccountChangeRejected(command.account_id, Rejection.ACCOUNT_NOT_OWNED)
        number = self.accounts.numbers.get(command.account_id)
        if number is None:
            return AccountChangeRejected(command.account_id, Rejection.ACCOUNT_CHANGED)
        blocked = self.legs.blocked(command.account_id)
        if blocked is not None:
            return blocked
        settings = self.accounts.settings(number)
        current = (settings.owner, settings.overdraft_limit_minor, settings.status)
        owner, limit_minor, status = wanted = command.applied_to(*current)
        if command.known_sequence != settings.sequence and wanted != current:
            return AccountChangeRejected(command.account_id, Rejection.ACCOUNT_CHANGED)
        if not self.accounts.allows_settings(number, limit_minor, status):
            return AccountChangeRejected(command.account_id, Rejection.ACCOUNT_IN_USE)
        return AccountChanged(command.account_id, owner, limit_minor, status)

    def _change(self, event: AccountChanged, sequence: int) -> None:
        number = self.accounts.numbers[event.account_id]
        owner = self.accounts.current_owner(number)
        if owner != event.owner:
            self._former_owners.add(event.account_id, owner, sequence, self.legs.payers)
        self.accounts.change(event, sequence)

    # --- moving money ---

    def _decide_transfer(self, command: Transfer) -> Event | Blocked | None:
        # Checks run in this order: partition, caller, duplicate, capacity, locks, then those of
        # the Rejection enum. An unauthorised caller can't consume an owner's idempotency keys, and
        # a former owner can only retry its own transfers.
        if not self.owns(command.from_account_id):
            return _rejected(command, Rejection.WRONG_PARTITION)
        caller = command.caller
        if caller is not None and not self.may_debit(caller, command.from_account_id):
            duplicate = (
                self._decide_duplicate(command) if self._owned_when_made(caller, command) else None
            )
            return duplicate or TransferForbidden()
        duplicate = self._decide_duplicate(command)
        if duplicate is not None:
            return duplicate
        if self.owns(command.to_account_id):
            return self._decide_local(command)
        return self._decide_start(command)

    def _decide_local(self, command: Transfer) -> Event | Blocked:
        """Decide a new transfer between two accounts of this partition."""
        blocked = self.legs.blocked(command.from_account_id, command.to_account_id)
        if blocked is not None:
            return blocked
        reason = check_transfer(self.accounts, command)
        if reason is not None:
            return _rejected(command, reason)
        return TransferCompleted(  # field by field, because most events are made here
            command.from_account_id,
            command.to_account_id,
            command.amount_minor,
            command.currency,
            command.transaction_id,
            command.reference,
        )

    def _decide_start(self, command: Transfer) -> Event | Blocked | None:
        """Decide a new cross-partition transfer. Return None if its lane is full (backpressure)."""
        if self._lanes[self._lane(command)] >= LANE_TRANSFERS_MAX:
            return None
        start = PROTOCOLS[command.coordination].start
        if start.may_be_rejected:
            blocked = self.legs.blocked(command.from_account_id)
            if blocked is not None:
                return blocked
        # The funds check runs even if the start moves no money. Otherwise a client could probe
        # with amounts it does not have, and infer the payee's balance from the rejections.
        reason = check_leg(
            self.accounts, command.from_account_id, start, command.amount_minor, command.currency
        )
        if reason is None:
            return TransferStarted(*content_of(command), command.coordination, command.reference)
        return _rejected(command, reason)

    def _decide_duplicate(self, command: Transfer) -> Event | None:
        """Return the event for an idempotency key that is already used, or None if it is free."""
        key = key_of(command)
        leg = self.legs.payers.get(key)
        if leg is not None:
            is_same = content_of(leg) == content_of(command)
            if not is_same or leg.reference != command.reference:
                return _rejected(command, Rejection.IDEMPOTENCY_CONFLICT)
            return TransferAwaited(*key)
        outcome = self.outcomes.find(*key)
        if outcome is None:
            return None
        if outcome.content != self.outcomes.content(command):
            return _rejected(command, Rejection.IDEMPOTENCY_CONFLICT)
        return TransferDeduplicated(*key, outcome.first_sequence)

    def _owned_when_made(self, caller: Caller, command: Transfer) -> bool:
        """Return whether a transaction id was used while the caller owned the payer's account."""
        if command.from_account_id not in self._former_owners:
            return False
        key = key_of(command)
        outcome = self.outcomes.find(*key)
        sequence = None if outcome is None else outcome.first_sequence
        return self._former_owners.owner_at_start(key, sequence) == caller.name

    def may_debit(self, caller: Caller, account_id: str) -> bool:
        """Return whether a caller may debit an account."""
        if caller.may_debit_any:
            return True
        number = self.accounts.numbers.get(account_id)
        return number is not None and self.accounts.current_owner(number) == caller.name

    def _lane(self, transfer: Transfer | TransferStarted | Leg) -> Lane:
        payee = self._slots.partition_of(transfer.to_account_id)
        return payee, transfer.coordination in COORDINATED

    def owns(self, account_id: str) -> bool:
        """Return whether an account belongs to this partition."""
        return self._slots.partition_of(account_id) == self._number


def _rejected(command: Transfer, reason: Rejection) -> TransferRejected:
    return TransferRejected(*content_of(command), reason, command.reference)
