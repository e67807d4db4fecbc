"""Matches each credit with its debit in the sender's outbox, and each return with its rejection.

Events are checked in causal order, so only the transfers in flight are kept.
"""

from collections import Counter, defaultdict, deque
from collections.abc import Iterator
from typing import NamedTuple

import numpy as np

from contracts.arrays import Numbers
from contracts.messages.batches import Columns, ReceivedRange, TransferBatch, commands_of
from contracts.messages.events import (
    CreditApplied,
    CreditRejected,
    OutboxSettled,
    TransferReturned,
)
from contracts.postings import total_minor
from contracts.rejections import Rejection
from ewallet.audit.context import Context
from ewallet.audit.findings import MissingCauseError, ViolationError
from ewallet.audit.payments.content import Content, content_of, describe


class Debit(NamedTuple):
    """One transfer in an outbox."""

    content: Content
    sequence: int


class Debits(NamedTuple):
    """The rows of a batch that went into one outbox."""

    transfers: TransferBatch
    columns: Columns
    rows: Numbers
    first_sequence: int
    """Of the batch."""

    def singly(self) -> list[Debit]:
        """Return the transfers one by one."""
        rows = self.rows.tolist()
        transfers = zip(commands_of(self.transfers, self.columns, rows), rows, strict=True)
        return [Debit(content_of(each), self.first_sequence + row) for each, row in transfers]

    def equal(self, transfers: TransferBatch, columns: Columns) -> bool:
        """Return whether a batch has exactly these transfers."""
        sent, rows, memos = self.columns, self.rows, self.transfers.memos
        pairs = (
            (sent.amounts_minor[rows], columns.amounts_minor),
            (sent.transaction_ids[rows], columns.transaction_ids),
            (sent.account_ids[sent.payers[rows]], columns.account_ids[columns.payers]),
            (sent.account_ids[sent.payees[rows]], columns.account_ids[columns.payees]),
        )
        chosen = tuple(map(memos.__getitem__, rows.tolist())) if memos else ()
        return (
            transfers.currency == self.transfers.currency
            and transfers.memos == chosen
            and all(np.array_equal(*pair) for pair in pairs)
        )


class _Times:
    """The times of an outbox's debits, or of its credits, as (end offset, Unix ms) of each run."""

    def __init__(self) -> None:
        self._runs: deque[tuple[int, int]] = deque()

    def extend(self, end_offset: int, at_ms: int) -> None:
        if self._runs and self._runs[-1][1] == at_ms:
            self._runs.pop()
        self._runs.append((end_offset, at_ms))

    def skip_to(self, offset: int) -> int:
        """Return the time of an offset, and forget the earlier ones."""
        while self._runs[0][0] <= offset:
            self._runs.popleft()
        return self._runs[0][1]


class _Outbox:
    """The transfers from one partition to another. The counters are end offsets."""

    def __init__(self) -> None:
        self.sent = self.received = self.settled = 0
        self.debit_times, self.credit_times = _Times(), _Times()
        self.uncredited: deque[Debit | Debits] = deque()
        self.rejected: dict[int, tuple[Debit, Rejection]] = {}
        """By offset, ascending: the transfers whose return is due."""

    def unpaid(self) -> Iterator[tuple[str, int]]:
        """Yield the currencies and amounts that neither a payee nor a payer has."""
        for entry in (*self.uncredited, *(debit for debit, _ in self.rejected.values())):
            if isinstance(entry, Debit):
                yield entry.content.currency, entry.content.amount_minor
            else:
                yield entry.transfers.currency, total_minor(entry.columns.amounts_minor[entry.rows])


class Outboxes:
    """The outboxes of all partitions. Methods that take an event raise ViolationError."""

    def __init__(self) -> None:
        self._outboxes: defaultdict[tuple[int, int], _Outbox] = defaultdict(_Outbox)
        """By sender and receiver."""

    def in_transit_minor(self) -> Counter[str]:
        """Return, by currency, what was debited and neither credited nor returned."""
        sums = Counter[str]()
        for outbox in self._outboxes.values():
            for currency, amount_minor in outbox.unpaid():
                sums[currency] += amount_minor
        return sums

    def in_flight_count(self) -> int:
        """Return the number of transfers that their senders have not settled."""
        return sum(each.sent - each.settled for each in self._outboxes.values())

    def next_offset(self, sender: int, receiver: int) -> int:
        """Return the offset that the next debit must have."""
        return self._outboxes[sender, receiver].sent

    def send(self, at: Context, receiver: int, offset: int, entry: Debit | Debits) -> None:
        """Append debits from an offset on."""
        outbox = self._outboxes[at.partition, receiver]
        if offset != outbox.sent:
            raise ViolationError("outbox", f"a debit has offset {offset}, not {outbox.sent}")
        outbox.uncredited.append(entry)
        outbox.sent += 1 if isinstance(entry, Debit) else len(entry.rows)
        outbox.debit_times.extend(outbox.sent, at.frame_ms)

    def receive(self, at: Context, credit: CreditApplied | CreditRejected) -> None:
        """Match a credit with the next debit."""
        outbox, content = self._outboxes[credit.sender, at.partition], content_of(credit)
        if credit.offset != outbox.received:
            raise ViolationError(
                "credit",
                f"the credit of {describe(content)} has offset {credit.offset} of partition"
                f" {credit.sender}'s outbox, but the next offset is {outbox.received}",
            )
        if not outbox.uncredited:
            detail = f"the credit of {describe(content)} has no debit in partition {credit.sender}"
            raise MissingCauseError(credit.sender, "credit", detail)
        debit = outbox.uncredited.popleft()
        if isinstance(debit, Debits):
            debit, *others = debit.singly()
            outbox.uncredited.extendleft(reversed(others))
        if content != debit.content:
            raise ViolationError(
                "credit",
                f"the credit of {describe(content)} differs from its debit at sequence"
                f" {debit.sequence} of partition {credit.sender}, {describe(debit.content)}",
            )
        at.check_after(outbox.debit_times.skip_to(credit.offset), credit.sender)
        if isinstance(credit, CreditRejected):
            outbox.rejected[credit.offset] = debit, credit.reason
        outbox.received += 1
        outbox.credit_times.extend(outbox.received, at.frame_ms)

    def receive_range(self, at: Context, received: ReceivedRange, columns: Columns) -> bool:
        """Match a range with the next debits. Return False and change nothing if they differ."""
        outbox = self._outboxes[received.sender, at.partition]
        if not outbox.uncredited:
            detail = f"the credits from here on have no debits in partition {received.sender}"
            raise MissingCauseError(received.sender, "credit", detail)
        debits = outbox.uncredited[0]
        if not (
            isinstance(debits, Debits)
            and received.first_offset == outbox.received
            and debits.equal(received.transfers, columns)
        ):
            return False
        at.check_after(outbox.debit_times.skip_to(outbox.received), received.sender)
        codes = np.frombuffer(received.outcomes.codes, np.uint8)
        if len(failed := np.flatnonzero(codes)):
            rejected = debits._replace(rows=debits.rows[failed]).singly()
            for index, debit in zip(failed.tolist(), rejected, strict=True):
                outbox.rejected[outbox.received + index] = debit, Rejection(codes[index])
        outbox.uncredited.popleft()
        outbox.received += len(debits.rows)
        outbox.credit_times.extend(outbox.received, at.frame_ms)
        return True

    def take_back(self, at: Context, event: TransferReturned) -> None:
        """Match a return with a rejected credit. Its rule keeps the name that it had in 1.0."""
        outbox, content = self._outboxes[at.partition, event.receiver], content_of(event)
        detail = f"the return of {describe(content)} matches no rejected credit"
        if event.offset >= outbox.received:
            raise MissingCauseError(event.receiver, "refund", detail)
        expected = Debit(content, event.debit_sequence), event.reason
        if outbox.rejected.pop(event.offset, None) != expected:
            raise ViolationError("refund", detail)
        at.check_after(outbox.credit_times.skip_to(event.offset), event.receiver)

    def settle(self, at: Context, settled: OutboxSettled) -> None:
        """Check that each transfer of a range was credited or returned."""
        outbox, end = self._outboxes[at.partition, settled.receiver], settled.end_offset
        what = f"the transfers to partition {settled.receiver} are settled up to offset {end}"
        if end > outbox.received:
            detail = f"{what}, but only {outbox.received} arrived there"
            raise MissingCauseError(settled.receiver, "outbox", detail)
        if end <= outbox.settled or next(iter(outbox.rejected), end) < end:
            raise ViolationError("outbox", f"{what} twice, or without a return that is due")
        at.check_after(outbox.credit_times.skip_to(end - 1), settled.receiver)
        outbox.settled = end
