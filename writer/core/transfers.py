"""Decides single transfers: within one partition, through an outbox, or by the steps of legs."""

from collections import Counter
from collections.abc import Collection, Iterable
from typing import Final

from contracts.accounts import Accounts
from contracts.coordination import COORDINATED, Coordination, Step
from contracts.identifiers import IdempotencyKey
from contracts.messages.commands import (
    Transfer,
)
from contracts.messages.events import (
    CreditApplied,
    CreditRejected,
    Event,
    StepTaken,
    TransferAwaited,
    TransferCompleted,
    TransferDeduplicated,
    TransferFinished,
    TransferForbidden,
    TransferRejected,
    TransferSent,
    TransferStarted,
)
from contracts.messages.steps import (
    Coordinate,
    Credit,
    TakeStep,
)
from contracts.partitions import COORDINATOR
from contracts.protocols import PROTOCOLS
from contracts.protocols.lifecycle import LegState
from contracts.protocols.saga import RECEIVE, SEND
from contracts.rejections import Rejection
from writer.core.checks import check_transfer
from writer.core.funds import Funds
from writer.core.idempotency import IdempotencyStore
from writer.core.ownership import Owners
from writer.core.protocols.inbox import Inboxes
from writer.core.protocols.legs import (
    LANE_TRANSFERS_MAX,
    Lane,
    Leg,
    Legs,
    content_of,
    key_of,
)
from writer.core.protocols.outbox import Outboxes
from writer.core.rules import (
    Awaits,
    AwaitsCapacity,
    AwaitsOutcome,
    Blocked,
    Outgoing,
)

_CHOREOGRAPHY: Final = Coordination.CHOREOGRAPHY  # an enum's members cost more to look up
_FIRST_DEBITS: Final = frozenset({Step.DEBIT, Step.TRY_DEBIT, Step.PREPARE_DEBIT})


class Transfers:
    """The rules for one partition's transfers. The parts that it is given hold their state."""

    def __init__(  # noqa: PLR0917  # the parts of a partition
        self,
        accounts: Accounts,
        outcomes: IdempotencyStore,
        owners: Owners,
        funds: Funds,
        legs: Legs,
        outboxes: Outboxes,
        inboxes: Inboxes,
        driven: Collection[IdempotencyKey],
    ) -> None:
        """`driven` has the keys of unfinished transactions, which no transfer may use."""
        self._number = owners.partition
        self._slots = owners.slots
        self._accounts = accounts
        self._outcomes = outcomes
        self._owners = owners
        self._funds = funds
        self._legs = legs
        self._outboxes = outboxes
        self._inboxes = inboxes
        self._driven = driven
        self.lanes = Counter[Lane]()
        """The legs of payers here, counted by destination."""

    def decide(self, command: Transfer) -> Event | Blocked | Awaits | None:
        """See `Partition.decide`."""
        # Checks run in this order: partition, caller, duplicate, capacity, locks, then those of
        # the Rejection enum. An unauthorised caller can't consume an owner's idempotency keys, and
        # a former owner can only retry its own transfers.
        if self._slots.partition_of(command.from_account_id) != self._number:
            return _rejected(command, Rejection.WRONG_PARTITION)
        caller = command.caller
        if caller is not None and not self._owners.may_debit(caller, command.from_account_id):
            is_own = self._owners.owned_when_made(caller, key_of(command))
            return (self._decide_duplicate(command) if is_own else None) or TransferForbidden()
        duplicate = self._decide_duplicate(command)
        if duplicate is not None:
            return duplicate
        receiver = self._slots.partition_of(command.to_account_id)
        if receiver == self._number:
            return self._decide_local(command)
        if command.coordination is _CHOREOGRAPHY:
            return self._decide_send(command, receiver)
        return self._decide_start(command)

    def _decide_local(self, command: Transfer) -> Event | Blocked | Awaits:
        """Decide a new transfer between two accounts of this partition."""
        blocked = self._legs.blocked(command.from_account_id, command.to_account_id)
        if blocked is not None:
            return blocked
        reason = check_transfer(self._accounts, command)
        if (reason or self._funds.shortfalls.payers) and (
            awaits := self._funds.awaits(command, reason)
        ):
            return awaits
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

    def _decide_send(self, command: Transfer, receiver: int) -> Event | Blocked | Awaits:
        """Decide a new transfer that goes through an outbox."""
        if self._outboxes.capacity(receiver) <= 0:
            return AwaitsCapacity(receiver)
        blocked = self._legs.blocked(command.from_account_id)
        if blocked is not None:
            return blocked
        reason = self._legs.check(command.from_account_id, SEND, command)
        if awaits := self._funds.awaits(command, reason):
            return awaits
        if reason is not None:
            return _rejected(command, reason)
        offset = self._outboxes.next_offset(receiver)
        return TransferSent(*content_of(command), receiver, offset, command.reference)

    def decide_credit(self, credit: Credit) -> Event | None:
        """Decide a credit from another partition's outbox. Return None unless it is the next."""
        if credit.offset != self._inboxes.next_offset(credit.sender):
            return None
        reason = self._legs.check(credit.to_account_id, RECEIVE, credit)
        position = (credit.sender, credit.offset)
        if reason is None:
            return CreditApplied(*content_of(credit), *position, credit.reference)
        return CreditRejected(*content_of(credit), *position, reason, credit.reference)

    def decide_step(self, request: TakeStep) -> Event | Blocked | Awaits | None:
        """Decide a step of a leg. A first debit may wait for funds."""
        event = self._legs.decide(request)
        if request.step in _FIRST_DEBITS and isinstance(event, StepTaken | TransferFinished):
            reason = event.reason if isinstance(event, TransferFinished) else None
            return self._funds.awaits(request, reason) or event
        return event

    def _decide_start(self, command: Transfer) -> Event | Blocked | Awaits | None:
        """Decide a new coordinated transfer. Return None if its lane is full (backpressure)."""
        if self.lanes[self._lane(command)] >= LANE_TRANSFERS_MAX:
            return None
        start = PROTOCOLS[command.coordination].start
        # The funds check runs although the start moves no money. Otherwise a client could probe
        # with amounts it does not have, and infer the payee's balance from the rejections.
        reason = self._legs.check(command.from_account_id, start, command)
        if awaits := self._funds.awaits(command, reason):
            return awaits
        if reason is None:
            return TransferStarted(*content_of(command), command.coordination, command.reference)
        return _rejected(command, reason)

    def _decide_duplicate(self, command: Transfer) -> Event | AwaitsOutcome | None:
        """Return the event for an idempotency key that is already used, or None if it is free."""
        key = key_of(command)
        leg = self._legs.payers.get(key)
        if leg is not None:
            is_same = content_of(leg) == content_of(command)
            if not is_same or leg.reference != command.reference:
                return _rejected(command, Rejection.IDEMPOTENCY_CONFLICT)
            return TransferAwaited(*key)
        if self._driven and key in self._driven:
            return _rejected(command, Rejection.IDEMPOTENCY_CONFLICT)
        outboxes = self._outboxes
        if outboxes.unsettled and (sent := outboxes.find(self._outcomes.fingerprint(*key))):
            receiver, content = sent
            if content != self._outcomes.content(command):
                return _rejected(command, Rejection.IDEMPOTENCY_CONFLICT)
            return AwaitsOutcome(receiver)
        outcome = self._outcomes.find(*key)
        if outcome is None:
            return None
        if outcome.content != self._outcomes.content(command):
            return _rejected(command, Rejection.IDEMPOTENCY_CONFLICT)
        return TransferDeduplicated(*key, outcome.first_sequence)

    def requests_of(self, legs: Iterable[Leg]) -> list[Outgoing]:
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

    def count(self, transfer: TransferStarted | Leg, change: int) -> None:
        """Count a payer's leg that starts (+1) or ends (-1) towards the capacity of its lane."""
        self.lanes[self._lane(transfer)] += change

    def _lane(self, transfer: Transfer | TransferStarted | Leg) -> Lane:
        payee = self._slots.partition_of(transfer.to_account_id)
        return payee, transfer.coordination in COORDINATED


def _rejected(command: Transfer, reason: Rejection) -> TransferRejected:
    return TransferRejected(*content_of(command), reason, command.reference)
