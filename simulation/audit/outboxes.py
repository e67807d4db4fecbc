"""Audits the outboxes: each debit is credited or rejected exactly once, in order, and then settled.

The auditor keeps every transfer that one partition ever sent to another in a list, so an offset is
simply an index.
"""

from collections import Counter, defaultdict
from dataclasses import dataclass, field

from contracts.coordination import Coordination, Step
from contracts.limits import OUTBOX_TRANSFERS_MAX
from contracts.messages.events import (
    CreditApplied,
    CreditRejected,
    OutboxSettled,
    TransferReturned,
    TransferSent,
)
from simulation.audit.books import Books, check
from simulation.audit.branches import Branches, content_of
from simulation.audit.journals import EventPosition, Journal
from simulation.audit.records import AuditedStep, Content, Transfer
from simulation.cases import (
    CREDIT_GAP,
    CREDIT_RETURNED,
    CREDIT_WHILE_LOCKED,
    DUPLICATE_CREDIT,
    OUTBOX_FULL,
    UNSETTLED_TAKEOVER,
)


@dataclass
class Sent:
    """One transfer in an outbox."""

    transfer: Transfer
    balance_minor: int
    """The payer's posted balance just after the debit."""
    credit_sequence: int = 0
    """The sequence at which the receiver applied or rejected the credit."""


@dataclass
class Outbox:
    """Everything that one partition has sent to another."""

    sent: list[Sent] = field(default_factory=list)
    queued_count: int = 0
    """How far the credits in the receiver's queue reach without a gap."""
    received_count: int = 0
    settled_count: int = 0
    has_open_returns: bool = False
    """Whether a transfer was returned since the last settlement."""


class Outboxes:
    """Tracks the outbox of every pair of partitions."""

    def __init__(
        self,
        books: Books,
        branches: Branches,
        journals: dict[int, Journal],
        cases: Counter[str],
    ) -> None:
        self._books = books
        self._branches = branches
        self._journals = journals
        self._cases = cases
        self.by_route = defaultdict[tuple[int, int], Outbox](Outbox)
        """By sender and receiver."""
        self.capacity = OUTBOX_TRANSFERS_MAX
        """For a single caller. All together may have half as many more."""

    # --- the payer's journal ---

    def expected_debit(self, content: Content) -> TransferSent:
        """Return the event of a debit that passes all checks: it takes the next offset."""
        sender, receiver = map(self._books.partition_of, content[:2])
        offset = len(self.by_route[sender, receiver].sent)
        return TransferSent(*content[:5], receiver, offset, content[5])

    def sent(self, event: TransferSent, position: EventPosition) -> None:
        """Record a debit that equals `expected_debit`."""
        outbox = self.by_route[position.partition, event.receiver]
        transfer = self._branches.start(content_of(event), Coordination.CHOREOGRAPHY, position)
        outbox.sent.append(Sent(transfer, self._books.balance_minor(event.from_account_id)))
        unsettled_count = len(outbox.sent) - outbox.settled_count
        check(unsettled_count <= self.capacity * 3 // 2, "the outbox is over its capacity")
        self._cases[OUTBOX_FULL] += unsettled_count == self.capacity

    def returned(self, event: TransferReturned, position: EventPosition) -> None:
        """Check that a refund matches a rejected credit exactly, and record it."""
        outbox = self.by_route[position.partition, event.receiver]
        check(
            outbox.settled_count <= event.offset < outbox.received_count,
            "the offset is settled, or its credit was not decided",
        )
        transfer = outbox.sent[event.offset].transfer
        check(transfer.content == content_of(event), f"the debit was {transfer.content}")
        check(transfer.started_sequence == event.debit_sequence, "another debit's sequence")
        check(transfer.payee == "rejected", f"refunded while the payee is {transfer.payee}")
        check(transfer.payee_reason is event.reason, f"not for {transfer.payee_reason!r}")
        self._branches.refund(transfer, position)
        outbox.has_open_returns = True
        self._cases[CREDIT_RETURNED] += 1

    def settled(self, event: OutboxSettled, position: EventPosition) -> None:
        """Check that a whole range was credited or returned, and complete what was credited."""
        outbox = self.by_route[position.partition, event.receiver]
        check(outbox.settled_count < event.end_offset, "the range is empty")
        check(event.end_offset <= outbox.received_count, "settled before it was received")
        check(
            outbox.sent[event.end_offset - 1].credit_sequence
            <= event.receiver_sequence
            <= self._journals[event.receiver].sequence,
            "the receiver's sequence lacks a credit, or is not durable",
        )
        for sent in outbox.sent[outbox.settled_count : event.end_offset]:
            transfer = sent.transfer
            if transfer.payee == "credited":
                self._branches.settle(
                    transfer, position, sent.balance_minor, event.receiver_sequence
                )
            else:
                check(transfer.payer == "kept", f"{transfer.key} was rejected but not returned")
            # Readers report the credit as of its acknowledgement, among the payer's steps.
            position_there = event.receiver, event.receiver_sequence, position.at_ms
            credit = AuditedStep(Step.CREDIT, *position_there, transfer.payee_reason)
            transfer.payer_steps.insert(1, credit)
        beyond = outbox.sent[event.end_offset :]
        check(all(sent.transfer.ending is None for sent in beyond), "returned beyond the range")
        outbox.settled_count, outbox.has_open_returns = event.end_offset, False

    def frame_ended(self) -> None:
        """Check that every refund shares its frame with its settlement."""
        check(
            not any(outbox.has_open_returns for outbox in self.by_route.values()),
            "a frame ended between a refund and its settlement",
        )

    def epoch_opened(self, partition: int) -> None:
        """Count a change of leader as a hard case if the partition has unsettled transfers."""
        self._cases[UNSETTLED_TAKEOVER] += any(
            sender == partition and outbox.settled_count < len(outbox.sent)
            for (sender, _), outbox in self.by_route.items()
        )

    # --- the payee's journal ---

    def queued(self, sender: int, receiver: int, offset: int, count: int) -> None:
        """Check that queued credits have durable debits, and count duplicates and gaps."""
        outbox = self.by_route[sender, receiver]
        check(offset + count <= len(outbox.sent), "a credit was sent before its debit was durable")
        expected = max(outbox.queued_count, outbox.received_count)
        self._cases[DUPLICATE_CREDIT] += offset < expected
        self._cases[CREDIT_GAP] += offset > expected
        if offset == expected:
            outbox.queued_count = offset + count

    def received(self, event: CreditApplied | CreditRejected, position: EventPosition) -> None:
        """Check that a credit is the next of its outbox and has the predicted outcome."""
        outbox = self.by_route[event.sender, position.partition]
        check(event.offset == outbox.received_count, f"expected offset {outbox.received_count}")
        check(event.offset < len(outbox.sent), "a credit before its debit")
        sent = outbox.sent[event.offset]
        transfer = sent.transfer
        check(transfer.content == content_of(event), f"the debit was {transfer.content}")
        reason = event.reason if isinstance(event, CreditRejected) else None
        expected = self._books.rejection(
            transfer.content, position.at_ms, reason, payer=False, payee=True
        )
        check(reason is expected, f"expected {expected!r}")
        payee = self._books.accounts.get(event.to_account_id)
        self._cases[CREDIT_WHILE_LOCKED] += payee is not None and payee.locked_by is not None
        self._branches.receive(transfer, reason, position)
        sent.credit_sequence = position.sequence
        outbox.received_count += 1
