"""Deciding and replaying ranges of credits from other partitions' outboxes, a column at a time.

A range is the part of a batch that one partition sent to this one. As in `batches`, the credits
that succeed in any order are posted all at once, and the ordinary rules decide the others one by
one. Unlike a debit, a credit never waits, so none is deferred.

Arrays have one row per credit, or one per account of the range. The column `payees` holds indexes
into the latter. The range lists its payers too, but they are in the sender's partition.
"""

from typing import Final

import numpy as np

from contracts.arrays import Mask, Numbers, distinct, sums_by_account
from contracts.messages.batches import (
    ACCOUNT_INDEX_DTYPE,
    ACCOUNT_NUMBER_DTYPE,
    AMOUNT_DTYPE,
    COMPLETED,
    NO_ACCOUNT,
    Codes,
    Columns,
    Outcomes,
    ReceivedRange,
    codes_of,
    commands_of,
    numbers_of,
)
from contracts.messages.events import CreditApplied
from contracts.messages.frames import ReceivedBatch
from contracts.messages.steps import CreditRange
from contracts.postings import OUTBOX_MOVES
from contracts.rejections import Rejection
from writer.core.batches import encoded_codes, lists_an_account_twice, may_overflow
from writer.core.partition import Partition

_RECEIVE: Final = OUTBOX_MOVES[CreditApplied]


def receive(partition: Partition, credits_: CreditRange, columns: Columns) -> ReceivedRange | None:
    """Decide and apply a range of credits. Return None unless it starts at the next offset."""
    # Even a duplicate is acknowledged, because the first acknowledgement may have been lost.
    partition.inboxes.owe(credits_.sender, credits_.first_offset)
    if credits_.first_offset != partition.inboxes.next_offset(credits_.sender):
        return None
    transfers = credits_.transfers
    payees = columns.payees
    accounts = partition.accounts
    numbers = _payee_numbers(partition, columns)  # per account

    # Post all at once the credits of the payees that can take everything that the range brings.
    is_safe = _can_receive_all(partition, columns, numbers, transfers.currency)  # per account
    is_independent = is_safe[payees]
    safe_payees = numbers[payees[is_independent]]
    accounts.post_moves(_RECEIVE, safe_payees, columns.amounts_minor[is_independent])

    # Decide and post the other credits in order.
    codes = np.full(len(payees), COMPLETED, np.uint8)
    rows = np.flatnonzero(~is_independent).tolist()
    if rows:
        checks = partition.layer.checks
        for row, credit in zip(rows, commands_of(transfers, columns, rows), strict=True):
            reason = checks.credit(credit.to_account_id, credit.currency, credit.amount_minor)
            if reason is None:
                accounts.post_move(_RECEIVE, numbers.item(payees[row]), credit.amount_minor)
            else:
                codes[row] = reason

    outcomes = Outcomes(
        codes=encoded_codes(codes), accounts=numbers.astype(ACCOUNT_NUMBER_DTYPE).tobytes()
    )
    received = ReceivedRange(credits_.sender, credits_.first_offset, transfers, outcomes)
    _advance_inbox(partition, received, codes)
    return received


def replay(partition: Partition, frame: ReceivedBatch) -> None:
    """Apply ranges of credits that were decided."""
    for received in frame.ranges:
        transfers = received.transfers
        numbers = numbers_of(received.outcomes)  # per account
        codes = codes_of(transfers, received.outcomes)
        payees = np.frombuffer(transfers.payees, ACCOUNT_INDEX_DTYPE)
        amounts_minor = np.frombuffer(transfers.amounts_minor, AMOUNT_DTYPE)

        is_applied = codes == COMPLETED
        credited_payees = numbers[payees[is_applied]]
        partition.accounts.post_moves(_RECEIVE, credited_payees, amounts_minor[is_applied])
        _advance_inbox(partition, received, codes)


def _payee_numbers(partition: Partition, columns: Columns) -> Numbers:
    """Return, per account, its number if it is a payee that was opened here, else NO_ACCOUNT."""
    numbers_by_id = partition.accounts.numbers
    payee_indexes = distinct(columns.payees)
    payee_ids = columns.account_ids[payee_indexes].tolist()
    numbers = np.full(len(columns.account_ids), NO_ACCOUNT)
    numbers[payee_indexes] = [
        numbers_by_id.get(payee_id.decode(), NO_ACCOUNT) for payee_id in payee_ids
    ]
    return numbers


def _can_receive_all(
    partition: Partition, columns: Columns, numbers: Numbers, currency: str
) -> Mask:
    """Return, per account, whether it certainly passes the checks of all its credits."""
    is_safe = np.zeros(len(numbers), np.bool_)
    if may_overflow(columns.amounts_minor) or lists_an_account_twice(numbers):
        return is_safe  # the sums below would be wrong
    received_minor = sums_by_account(columns.payees, columns.amounts_minor, len(numbers))
    local = np.flatnonzero(numbers != NO_ACCOUNT)
    is_safe[local] = partition.layer.checks.certainly_fine(
        numbers[local],
        currency,
        paid_minor=np.zeros(len(local), np.int64),
        received_minor=received_minor[local],
        may_send=False,
    )
    return is_safe


def _advance_inbox(partition: Partition, received: ReceivedRange, codes: Codes) -> None:
    """Move the sender's inbox past a range, and note its rejections for the acknowledgement."""
    rejected_rows = np.flatnonzero(codes)  # only COMPLETED is 0
    offsets = (received.first_offset + rejected_rows).tolist()
    reasons = map(Rejection, codes[rejected_rows].tolist())
    rejections = zip(offsets, reasons, strict=True)
    partition.inboxes.advance(received.sender, received.first_offset, len(codes), rejections)
    # Each credit is an event, and `Shortfalls` must know the sequence of the latest.
    partition.layer.reservations.shortfalls.sequence += len(codes)
