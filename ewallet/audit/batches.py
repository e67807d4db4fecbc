"""Books and checks a whole batch at once, with NumPy.

The vectorised checks only prove that a batch is in order. If they can't, because it breaks a rule
or its amounts are large enough to overflow, the batch is expanded and its events are checked one by
one. So every finding about a transfer comes from the rules for single events.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from contracts.arrays import Mask, Numbers
from contracts.messages.batches import (
    COMPLETED,
    DEFERRED,
    DUPLICATE,
    SENT,
    Columns,
    InvalidBatchError,
    Outcomes,
    ReceivedRange,
    TransferBatch,
    codes_of,
    columns_of,
    events_of,
    sent_ranges,
)
from contracts.messages.commands import AccountStatus
from contracts.messages.events import Event
from contracts.messages.frames import DecidedBatch, ReceivedBatch
from contracts.postings import PostingColumn, batch_postings, net_changes
from contracts.rejections import KEY_NOT_CONSUMED, Rejection
from ewallet.audit.books import Books
from ewallet.audit.findings import ViolationError

_SAFE_MINOR: Final = 2**60
"""While balances and the sum of a batch stay below this, no intermediate result overflows."""
_IS_CREDIT_CODE: Final = np.isin(np.arange(256), [COMPLETED, *Rejection])
_IS_CODE: Final = _IS_CREDIT_CODE | np.isin(np.arange(256), [DEFERRED, SENT, DUPLICATE])
_CONSUMES_KEY: Final = ~np.isin(np.arange(256), [DEFERRED, DUPLICATE, *KEY_NOT_CONSUMED])

Part = DecidedBatch | ReceivedRange
"""Transfers that are stored as columns."""


def parts_of(frame: DecidedBatch | ReceivedBatch) -> Iterator[tuple[int, Part]]:
    """Yield the batches of a frame, each with the sequence of its first event."""
    sequence = frame.first_sequence
    for part in (frame,) if isinstance(frame, DecidedBatch) else frame.ranges:
        yield sequence, part
        sequence += part.transfers.count


def events_in(part: Part) -> Iterator[Event]:
    """Yield the events of a batch that `read_batch` has accepted."""
    rows = range(part.transfers.count)
    if isinstance(part, ReceivedRange):
        return part.events(rows)
    return events_of(part.transfers, part.outcomes, rows)


class Batch(NamedTuple):
    """A decoded batch."""

    transfers: TransferBatch
    columns: Columns
    codes: NDArray[np.uint8]
    numbers: Numbers
    """Of its accounts, or -1."""
    debits: PostingColumn
    """What is posted in this partition: 0 for the other rows."""
    credits: PostingColumn

    @property
    def consumes_key(self) -> Mask:
        """Which rows of a decided batch consume their idempotency key."""
        return _CONSUMES_KEY[self.codes]


def read_batch(books: Books, part: Part) -> Batch:
    """Decode and validate a batch. Raise ViolationError."""
    transfers, outcomes, is_decided = part.transfers, part.outcomes, isinstance(part, DecidedBatch)
    codes = codes_of(transfers, outcomes)
    try:
        ids, payers, payees, amounts, _ = columns = columns_of(transfers)
        if not (_are_consistent(outcomes, codes) if is_decided else _IS_CREDIT_CODE[codes].all()):
            raise ViolationError("encoding", "a batch has invalid outcomes")
        numbers = books.numbers_in(ids, outcomes)
    except (InvalidBatchError, ValueError) as error:
        raise ViolationError("encoding", f"a batch is malformed: {error}") from error
    debits, credits_ = batch_postings(payers, payees, amounts)
    is_credited = codes == COMPLETED
    is_debited = (is_credited | (codes == SENT)) & is_decided
    debits = debits._replace(posted_minor=debits.posted_minor * is_debited)
    credits_ = credits_._replace(posted_minor=credits_.posted_minor * is_credited)
    for accounts, posted_minor in (debits, credits_):
        unnumbered = accounts[(posted_minor != 0) & (numbers < 0)[accounts]]
        if any(each.decode() in books.numbers for each in ids[unnumbered].tolist()):
            raise ViolationError("encoding", "a batch lacks the number of an account that it posts")
    return Batch(transfers, columns, codes, numbers, debits, credits_)


def _are_consistent(outcomes: Outcomes, codes: NDArray[np.uint8]) -> bool:
    return bool(
        _IS_CODE[codes].all()
        and len(outcomes.first_sequences) == 8 * np.count_nonzero(codes == DUPLICATE)
        and len(outcomes.receivers) == 2 * np.count_nonzero(codes == SENT)
        and all(len(each.rows) for each in sent_ranges(outcomes))
    )


class Changes(NamedTuple):
    """What a batch does to the accounts that it posts to, or rejects for their funds."""

    accounts: Numbers
    """Indexes into the batch's accounts."""
    numbers: Numbers
    paid_minor: Numbers
    received_minor: Numbers


def changes_of(books: Books, batch: Batch) -> Changes | None:
    """Return the sums of a batch by account, or None if only single events can book it."""
    count, amounts = len(batch.numbers), batch.columns.amounts_minor
    if int(amounts.max()) * len(amounts) > _SAFE_MINOR:
        return None
    paid, received = -net_changes([batch.debits], count), net_changes([batch.credits], count)
    is_involved = (paid | received) != 0
    is_involved[batch.columns.payers[batch.codes == Rejection.INSUFFICIENT_FUNDS]] = True
    accounts = np.flatnonzero(is_involved)
    numbers = batch.numbers[accounts]
    if np.diff(np.sort(numbers), prepend=-1).min(initial=1) <= 0:  # unknown, or listed twice
        return None
    currencies = np.frombuffer(books.currency_numbers, np.uint32)[numbers]
    posted = np.frombuffer(books.posted_minor, np.int64)[numbers]
    is_plain = currencies == books.currencies.get(batch.transfers.currency, len(books.currencies))
    is_plain &= (posted > -_SAFE_MINOR) & (posted < _SAFE_MINOR)
    return (
        Changes(accounts, numbers, paid[accounts], received[accounts]) if is_plain.all() else None
    )


def post(books: Books, batch: Batch, changes: Changes) -> None:
    """Book a batch. What does not stay in the partition goes to its clearing account."""
    net_minor = changes.received_minor - changes.paid_minor
    np.frombuffer(books.posted_minor, np.int64)[changes.numbers] += net_minor
    books.in_transit_minor[batch.transfers.currency] -= int(net_minor.sum())


def may_receive(books: Books, changes: Changes) -> bool:
    """Return whether none of the accounts is closed."""
    statuses = np.frombuffer(books.statuses, np.uint8)[changes.numbers]
    return bool((statuses != AccountStatus.CLOSED).all())


def may_pay(books: Books, batch: Batch, changes: Changes) -> bool:
    """Return whether all debits are authorised and funded, and rejections for funds justified."""
    payers, caller = changes.numbers[changes.paid_minor > 0], batch.transfers.caller
    held, limit = (
        np.frombuffer(column, np.int64)[changes.numbers]
        for column in (books.held_minor, books.limit_minor)
    )
    is_restricted = caller is not None and not caller.may_debit_any
    if (
        (np.frombuffer(books.statuses, np.uint8)[payers] != AccountStatus.OPEN).any()
        or ((batch.columns.payers == batch.columns.payees) & (batch.codes == COMPLETED)).any()
        or (held >= _SAFE_MINOR).any()
        or (books.prepared_minor and np.isin(payers, [*books.prepared_minor]).any())
        or (is_restricted and not all(books.may_debit(caller, each) for each in payers.tolist()))
    ):
        return False
    available = np.zeros(len(batch.numbers), np.int64)
    posted = np.frombuffer(books.posted_minor, np.int64)[changes.numbers]
    available[changes.accounts] = posted - held + np.minimum(limit, 4 * _SAFE_MINOR)
    is_tight = np.zeros(len(available), np.bool_)
    is_tight[changes.accounts] = changes.paid_minor > np.maximum(available[changes.accounts], 0)
    is_short = batch.codes == Rejection.INSUFFICIENT_FUNDS
    is_tight[batch.columns.payers[is_short]] = True
    return not is_tight.any() or _holds_in_order(batch, available, is_tight, is_short)


def _holds_in_order(batch: Batch, available: Numbers, is_tight: Mask, is_short: Mask) -> bool:
    """Check the running funds of the tight accounts, for which the order of transfers matters."""
    # Entry 2n is the debit of transfer n, and entry 2n + 1 its credit.
    accounts, posted = (
        np.stack(pair, axis=1).ravel() for pair in zip(batch.debits, batch.credits, strict=True)
    )
    entries = np.flatnonzero(is_tight[accounts])
    entries = entries[np.argsort(accounts[entries], kind="stable")]
    accounts, posted = accounts[entries], posted[entries]
    sums = np.cumsum(posted)
    after = available[accounts] + sums - (sums - posted)[np.searchsorted(accounts, accounts)]
    rows, is_credit = np.divmod(entries, 2)
    is_rejected = is_short[rows] & (is_credit == 0)
    are_justified = batch.columns.amounts_minor[rows[is_rejected]] > after[is_rejected]
    return bool((after[posted < 0] >= 0).all() and are_justified.all())
