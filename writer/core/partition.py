"""One partition's rules: which event a message causes (decide), and its effect (evolve).

`decide` only reads, and `evolve` never rejects. Order, time and identity are settled before a
message gets here, so the same events and the same message always give the same answer. The
coordinator (`coordinator.py`) has the same methods.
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
from contracts.rejections import NOT_REMEMBERED, Rejection
from contracts.slot_map import SlotMap
from infra.storage.fingerprint_table import FingerprintTable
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
from writer.core.rejections import rejection_of_move, rejection_within
from writer.core.rules import Blocked, Message, Outgoing


class Partition:
    """One partition's rules, and the state that its events add up to."""

    def __init__(self, number: int, slots: SlotMap) -> None:
        self._number = number
        self._slots = slots
        self.accounts = Accounts()
        self.quick_numbers = FingerprintTable()
        """Finds the account numbers for a batch. It may lack the newest accounts."""
        self.outcomes = IdempotencyStore()
        """Outcomes of transfers whose payer is here, and of credits to payees here. Their names
        always differ."""
        self._former_owners = FormerOwners()
        self.legs = Legs(self.accounts, self.outcomes)
        self.released = self.legs.released
        """Numbers of accounts that were unlocked. The machine removes them from the list."""
        self._lanes = Counter[Lane]()
        """The unfinished transfers that were started here, counted by destination."""

    @property
    def unfinished_count(self) -> int:
        """Number of transfers that wait for another partition. While there are any, ticks are sent."""
        return len(self.legs.payers)

    @property
    def oldest_started_at_ms(self) -> int:
        """When the oldest unfinished transfer was started, Unix ms; 0 if there is none."""
        oldest = next(iter(self.legs.payers.values()), None)
        return 0 if oldest is None else oldest.started_at_ms

    @property
    def full_lanes(self) -> list[Lane]:
        """Destinations to which no further transfer can start now."""
        return [lane for lane, count in self._lanes.items() if count >= LANE_TRANSFERS_MAX]

    def due(self, at_ms: int) -> list[Event]:
        """Return the events that time alone causes, DUE_EVENTS_MAX at most: holds expire.

        Evolve them before the next call.
        """
        return self.legs.expired(at_ms)

    def decide(self, message: Message) -> Event | Blocked | None:
        """Return the event that a message causes, or the locked account that it must wait for.

        Return None if it changes nothing, or if there is no room and its sender will repeat it.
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
        """Return whether the caller may cause this event in the present state.

        Debits and changes are checked here. The proxy checks everything else.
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
                self.outcomes.remember(event, sequence, None)
            case StepTaken():
                self.legs.apply_step(event, sequence, at_ms)
            case TransferStarted():
                self.legs.start(event, at_ms)
                self._lanes[self._lane(event)] += 1
            case TransferFinished():
                leg = self.legs.finish(event, sequence)
                self._lanes[self._lane(leg)] -= 1
            case TransferRejected() | StepRejected():
                if event.reason not in NOT_REMEMBERED:
                    self.outcomes.remember(event, sequence, event.reason)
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
                raise AssertionError("an event of a coordinator's journal")
            case _:
                assert_never(event)

    def after(self, message: Message | None, event: Event | None) -> Iterable[Outgoing]:
        """Return the messages to send when an evolved event is durable.

        Without a message, time caused the event. Without an event, the message changed nothing.
        """
        if isinstance(event, TransferStarted):
            return self._asked_for([self.legs.payers[key_of(event)]])
        if isinstance(message, TakeStep):
            response = self.legs.respond(message, event)
            return () if response is None else (Outgoing(message.reply_to, response),)
        if isinstance(message, Tick):
            overdue = [leg for leg in self.legs.payers.values() if count_tick(leg)]
            return self._asked_for(overdue)
        return ()

    def unanswered(self) -> Iterable[Outgoing]:
        """Return a request for every answer that other partitions still owe. Changes no state."""
        return self._asked_for(self.legs.payers.values())

    def check(self) -> None:
        """Assert that posted balances and the amounts sent to other partitions sum to 0."""
        self.accounts.check()

    def dump_state(self) -> Iterator[bytes]:
        """Check the present state, and return it as chunks, which are made while they are read.

        The call itself copies only what can change: 20 ms for a million accounts. Another thread
        may read the chunks, and later changes don't show in them. Equal states give equal chunks.
        """
        self.check()
        small = [self.outcomes.dump_state(), self._former_owners.dump_state()]
        return chain(small, self.legs.dump_state(), self.accounts.dump_state())

    def load_state(self, chunks: Iterator[bytes]) -> None:
        """Restore a frozen state into a fresh partition. It must not be used if this fails."""
        self.outcomes.load_state(next(chunks))
        self._former_owners.load_state(next(chunks))
        self.legs.load_state(next(chunks))
        self.accounts.load_state(chunks)
        for leg in self.legs.payers.values():
            self._lanes[self._lane(leg)] += 1

    def _asked_for(self, legs: Iterable[Leg]) -> list[Outgoing]:
        """Return the requests that payers' sides have for other partitions in their present states."""
        asked = []
        for leg in legs:
            step = PROTOCOLS[leg.coordination].asks.get(leg.state)
            if step is not None:
                payee = self._slots.partition_of(leg.to_account_id)
                request = TakeStep(step, *content_of(leg), self._number, reference=leg.reference)
                asked.append(Outgoing(payee, request))
            elif leg.state is LegState.STARTED:
                message = Coordinate(*content_of(leg), leg.coordination, leg.reference)
                asked.append(Outgoing(COORDINATOR, message))
        return asked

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
            return AccountChangeRejected(command.account_id, Rejection.NOT_YOUR_ACCOUNT)
        number = self.accounts.numbers.get(command.account_id)
        if number is None:
            return AccountChangeRejected(command.account_id, Rejection.ACCOUNT_CHANGED)
        blocked = self.legs.blocked(command.account_id)
        if blocked is not None:
            return blocked
        settings = self.accounts.settings(number)
        present = (settings.owner, settings.overdraft_limit_minor, settings.status)
        owner, limit_minor, status = wanted = command.applied_to(*present)
        if command.known_sequence != settings.sequence and wanted != present:
            return AccountChangeRejected(command.account_id, Rejection.ACCOUNT_CHANGED)
        if not self.accounts.fits(number, limit_minor, status):
            return AccountChangeRejected(command.account_id, Rejection.ACCOUNT_IN_USE)
        return AccountChanged(command.account_id, owner, limit_minor, status)

    def _change(self, event: AccountChanged, sequence: int) -> None:
        number = self.accounts.numbers[event.account_id]
        owner = self.accounts.present_owner(number)
        if owner != event.owner:
            self._former_owners.add(event.account_id, owner, sequence, self.legs.payers)
        self.accounts.change(event, sequence)

    # --- moving money ---

    def _decide_transfer(self, command: Transfer) -> Event | Blocked | None:
        # Checks run in this order: partition, caller, repeat, room, locks, then those of the
        # Rejection enum. A stranger can't use up an owner's transaction ids, and a former owner
        # can only retry its own transfers.
        if not self.owns(command.from_account_id):
            return _rejected(command, Rejection.WRONG_PARTITION)
        caller = command.caller
        if caller is not None and not self.may_debit(caller, command.from_account_id):
            again = self._decide_again(command) if self._has_made(caller, command) else None
            return again or TransferForbidden()
        again = self._decide_again(command)
        if again is not None:
            return again
        if self.owns(command.to_account_id):
            return self._decide_here(command)
        return self._decide_start(command)

    def _decide_here(self, command: Transfer) -> Event | Blocked:
        """Decide a new transfer between two accounts of this partition."""
        blocked = self.legs.blocked(command.from_account_id, command.to_account_id)
        if blocked is not None:
            return blocked
        reason = rejection_within(self.accounts, command)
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
        """Decide whether to start a new transfer to another partition. None: there is no room."""
        if self._lanes[self._lane(command)] >= LANE_TRANSFERS_MAX:
            return None
        start = PROTOCOLS[command.coordination].start
        if start.may_be_rejected:
            blocked = self.legs.blocked(command.from_account_id)
            if blocked is not None:
                return blocked
        # The payer's funds are checked even if the start moves no money. Otherwise a client could
        # try amounts that it does not have, and learn from the rejections how much the payee has.
        reason = rejection_of_move(
            self.accounts, command.from_account_id, start, command.amount_minor, command.currency
        )
        if reason is None:
            return TransferStarted(*content_of(command), command.coordination, command.reference)
        return _rejected(command, reason)

    def _decide_again(self, command: Transfer) -> Event | None:
        """Return the event for a transaction id that was used before, None if it is free."""
        name = key_of(command)
        leg = self.legs.payers.get(name)
        if leg is not None:
            is_same = content_of(leg) == content_of(command)
            if not is_same or leg.reference != command.reference:
                return _rejected(command, Rejection.IDEMPOTENCY_CONFLICT)
            return TransferAwaited(*name)
        outcome = self.outcomes.find(*name)
        if outcome is None:
            return None
        if outcome.content != self.outcomes.content(command):
            return _rejected(command, Rejection.IDEMPOTENCY_CONFLICT)
        return TransferDeduplicated(*name, outcome.first_sequence)

    def _has_made(self, caller: Caller, command: Transfer) -> bool:
        """Return whether a transaction id was used while the caller owned the payer's account."""
        if command.from_account_id not in self._former_owners:
            return False
        name = key_of(command)
        outcome = self.outcomes.find(*name)
        sequence = None if outcome is None else outcome.first_sequence
        return self._former_owners.owner_at_start(name, sequence) == caller.name

    def may_debit(self, caller: Caller, account_id: str) -> bool:
        """Return whether a caller may debit an account."""
        if caller.may_debit_any:
            return True
        number = self.accounts.numbers.get(account_id)
        return number is not None and self.accounts.present_owner(number) == caller.name

    def _lane(self, transfer: Transfer | TransferStarted | Leg) -> Lane:
        payee = self._slots.partition_of(transfer.to_account_id)
        return payee, transfer.coordination in COORDINATED

    def owns(self, account_id: str) -> bool:
        """Return whether an account belongs to this partition."""
        return self._slots.partition_of(account_id) == self._number


def _rejected(command: Transfer, reason: Rejection) -> TransferRejected:
    return TransferRejected(*content_of(command), reason, command.reference)
