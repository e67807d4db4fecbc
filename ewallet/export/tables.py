"""The rows that each event adds to the tables. Amounts come from `contracts.postings`.

A transfer's row is written once its outcome is known, so rows never have to be updated or joined.
"""

from collections.abc import Callable, Mapping
from itertools import count
from typing import Any, Final

import numpy as np
import pyarrow as pa
from msgspec import Struct

from contracts import postings
from contracts.arrays import Numbers
from contracts.coordination import Coordination, Step
from contracts.memos import with_metadata_of
from contracts.messages import events
from contracts.messages.batches import (
    COMPLETED,
    DEFERRED,
    DUPLICATE,
    SENT,
    Outcomes,
    codes_of,
    numbers_of,
    sent_ranges,
)
from contracts.messages.changes import Kind
from contracts.messages.commands import AccountStatus, Limits, Refund, UpTo, is_forced
from contracts.messages.frames import DecidedBatch, EventFrame, JournalFrame, ReceivedBatch
from contracts.rejections import KEY_NOT_CONSUMED, Rejection
from ewallet.export.batches import BatchColumns
from ewallet.export.rows import (
    AccountRow,
    AssetRow,
    EntryRow,
    HoldRow,
    HoldStatus,
    TransferRow,
    TransferStatus,
)
from ewallet.export.state import State
from reader.core.rows import TransactionState

COLUMNAR_ROWS_MIN: Final = 64
"""Smaller columnar frames cost less one event at a time."""

_NO_ROW_YET: Final = [SENT, DEFERRED, DUPLICATE, *KEY_NOT_CONSUMED]
"""The outcome codes of a batch that are not the outcome of a new transfer."""

# Plain numbers cost less to look up and to convert than members of enums.
_COMPLETED: Final = int(TransferStatus.COMPLETED)
_LOCAL: Final = int(Coordination.NONE)
_CHOREOGRAPHY: Final = int(Coordination.CHOREOGRAPHY)
_TRANSFER: Final = int(Kind.TRANSFER)

_Transfer = (
    events.TransferCompleted
    | events.TransferRejected
    | events.TransferStarted
    | events.StepTaken
    | postings.OutboxEvent
)
"""An event with a transfer's content."""

_Transaction = (
    events.TransactionCompleted
    | events.TransactionRejected
    | events.TransactionBegun
    | TransactionState
)
"""An event with a transaction's content, or what a reader keeps of it."""


class Context(Struct, frozen=True, gc=False):
    """Where and when an event happened."""

    at_ms: int
    partition: int
    sequence: int
    caller: str | None
    """None if the event precedes a base."""


def add_frame(
    state: State, partition: int, frame: JournalFrame, columnar_rows_min: int = COLUMNAR_ROWS_MIN
) -> None:
    """Add the rows of a partition's next frame."""
    if isinstance(frame, EventFrame):
        _add_events(state, partition, frame)
    elif frame.count < columnar_rows_min:
        _add_events(state, partition, frame.expanded())
    elif isinstance(frame, DecidedBatch):
        _add_decided(state, partition, frame)
    else:
        _add_received(state, partition, frame)
    state.flush()


def _add_events(state: State, partition: int, frame: EventFrame) -> None:
    times = frame.times_of_events()
    for sequence, at_ms, event, caller in zip(
        count(frame.first_sequence), times, frame.events, frame.callers_of_events(), strict=False
    ):
        if (handler := HANDLERS.get(type(event))) is not None:
            handler(
                state, event, Context(at_ms, partition, sequence, caller.name if caller else "")
            )


# --- columnar frames ---


def _add_decided(state: State, partition: int, frame: DecidedBatch) -> None:
    batch, codes = frame.transfers, codes_of(frame.transfers, frame.outcomes)
    shared = {"currency": state.currency(batch.currency), "time": frame.at_ms}
    columns = BatchColumns(batch, frame.first_sequence, partition=partition, **shared)
    caller = batch.caller.name if batch.caller else ""
    rows = np.flatnonzero(~np.isin(codes, _NO_ROW_YET))
    reasons = codes[rows].astype(np.int16)
    status = np.where(reasons == COMPLETED, _COMPLETED, TransferStatus.REJECTED)
    code = pa.array(reasons, pa.int16(), mask=reasons == COMPLETED)
    state.transfers.add_batch(
        columns.transfers(rows, status=status, code=code, coordination=_LOCAL, caller=caller)
    )
    for receiver, _, sent in sent_ranges(frame.outcomes):
        state.outboxes[partition, receiver].unsettled.append(
            columns.transfers(sent, status=_COMPLETED, coordination=_CHOREOGRAPHY, caller=caller)
        )
    amounts_minor = columns.amounts_minor
    debits, credits_ = postings.batch_postings(
        columns.payers, columns.payees, amounts_minor * (codes == COMPLETED)
    )
    sent_minor = postings.outbox_changes(events.TransferSent, amounts_minor * (codes == SENT))
    posted = np.column_stack((debits.posted_minor + sent_minor, credits_.posted_minor))
    accounts = _accounts_of(state, partition, frame.outcomes)
    state.entries.add_batch(columns.entries(posted, accounts))
    in_transit_minor = postings.in_transit_change(sent_minor)
    state.post_clearing(in_transit_minor, batch.currency, frame.at_ms, partition)


def _add_received(state: State, partition: int, frame: ReceivedBatch) -> None:
    sequence = frame.first_sequence
    for received in frame.ranges:
        batch, outcomes = received.transfers, received.outcomes
        shared = {"currency": state.currency(batch.currency), "time": frame.at_ms}
        columns = BatchColumns(batch, sequence, partition=partition, **shared)
        amounts_minor = columns.amounts_minor * (codes_of(batch, outcomes) == COMPLETED)
        credited = postings.outbox_changes(events.CreditApplied, amounts_minor)
        posted = np.column_stack((np.zeros_like(credited), credited))
        accounts = _accounts_of(state, partition, outcomes)
        state.entries.add_batch(columns.entries(posted, accounts))
        in_transit_minor = postings.in_transit_change(credited)
        state.post_clearing(in_transit_minor, batch.currency, frame.at_ms, partition)
        sequence += batch.count


def _accounts_of(state: State, partition: int, outcomes: Outcomes) -> Numbers:
    """Return the index of each account of a batch. It is arbitrary for those that aren't here."""
    numbers = numbers_of(outcomes)
    indexes = np.frombuffer(state.indexes_by_number[partition], np.int64)
    return indexes[numbers] if len(indexes) else numbers


# --- accounts and assets ---


def _account_opened(state: State, event: events.AccountOpened, at: Context) -> None:
    settings = (event.overdraft_limit_minor, event.owner, AccountStatus.OPEN)
    currency = state.currency(event.currency)
    account = AccountRow(event.account_id, currency, 0, *settings, at.at_ms, at.partition)
    account.memo = event.memo
    set_limits(account, event.limits)
    state.open(account)


def _account_changed(state: State, event: events.AccountChanged, _at: Context) -> None:
    account = state.accounts[state.indexes[event.account_id]]
    account.overdraft_limit = event.overdraft_limit_minor
    account.owner, account.status = event.owner, event.status
    if event.memo is not None:
        account.memo = event.memo
    set_limits(account, event.limits)


def set_limits(account: AccountRow, limits: Limits) -> None:
    """Fill the columns of an account's limits."""
    account.max_balance, spending = limits.max_balance_minor, limits.spending
    account.spending_limit = spending.amount_minor if spending else None
    account.spending_limit_per = spending.per if spending else None


def _partition_split(state: State, event: events.PartitionSplit, at: Context) -> None:
    state.split(event, at.at_ms)


def _asset_defined(state: State, event: events.AssetDefined, at: Context) -> None:
    state.assets.append(AssetRow(event.code, event.decimals, at.at_ms))


# --- transfers ---


def _transfer_completed(state: State, event: events.TransferCompleted, at: Context) -> None:
    state.transfers.rows.append(_row(state, event, _LOCAL, at))
    _post(state, postings.transfer_postings(event), event, _TRANSFER, at)


def _transfer_rejected(state: State, event: events.TransferRejected, at: Context) -> None:
    if event.reason not in KEY_NOT_CONSUMED:  # otherwise another transfer may have its key
        _end(state, [_row(state, event, _LOCAL, at)], event.reason, at)


def _transfer_sent(state: State, event: events.TransferSent, at: Context) -> None:
    outbox = state.outboxes[at.partition, event.receiver]
    outbox.unsettled.append(_row(state, event, _CHOREOGRAPHY, at))
    _post(state, postings.outbox_postings(event), event, _TRANSFER, at)


def _credit_applied(state: State, event: events.CreditApplied, at: Context) -> None:
    _post(state, postings.outbox_postings(event), event, _TRANSFER, at)


def _transfer_returned(state: State, event: events.TransferReturned, at: Context) -> None:
    state.outboxes[at.partition, event.receiver].returned[event.offset] = event.reason
    _post(state, postings.outbox_postings(event), event, Kind.RETURN, at)


def _outbox_settled(state: State, event: events.OutboxSettled, at: Context) -> None:
    """As in the API's listing, these transfers keep the time and sequence of their debits."""
    for rows in state.outboxes[at.partition, event.receiver].settle(event.end_offset):
        if isinstance(rows, TransferRow):
            state.transfers.rows.append(rows)
        else:
            state.transfers.add_batch(rows)


def _branch_event(state: State, event: postings.BranchEvent, at: Context) -> None:
    key = at.partition, event.from_account_id, event.transaction_id
    branch = state.branches.pop(key, None)
    if (after := postings.branch_after(event, branch)) is not None:
        state.branches[key] = after
    posted = postings.branch_postings(event, branch)
    if isinstance(event, events.TransferFinished):
        rows = state.started.pop(key)
        _post(state, posted, rows[0], Kind.RETURN if event.step is Step.REFUND else _TRANSFER, at)
        _end(state, rows, event.reason, at)
    elif not isinstance(event, events.StepRejected):
        _post(state, posted, event, _TRANSFER, at)
    if isinstance(event, events.TransferStarted):
        state.started[key] = [_row(state, event, event.coordination, at)]


def _row(state: State, event: _Transfer, coordination: int, at: Context) -> TransferRow:
    """Return the row of a transfer if it completes."""
    return TransferRow(
        event.transaction_id,
        event.from_account_id,
        event.to_account_id,
        event.amount_minor,
        state.currency(event.currency),
        event.memo,
        _COMPLETED,
        None,
        coordination,
        at.caller,
        at.at_ms,
        at.partition,
        at.sequence,
    )


def _end(state: State, rows: list[TransferRow], reason: Rejection | None, at: Context) -> None:
    """Give rows their outcome, with its time and sequence."""
    for row in rows:
        row.status, row.code = _COMPLETED if reason is None else TransferStatus.REJECTED, reason
        row.time, row.sequence = at.at_ms, at.sequence
    state.transfers.rows += rows


def _post(
    state: State,
    posted: postings.Postings,
    transfer: _Transfer | TransferRow,
    kind: int,
    at: Context,
) -> None:
    """Apply a transfer's postings: an entry for each change of a balance."""
    for posting in posted:
        if (account_id := posting.account_id) is None:  # IN_TRANSIT
            state.post_clearing(posting.posted_minor, posting.currency, at.at_ms, at.partition)
            continue
        index = state.indexes[account_id]
        account = state.accounts[index]
        account.held += posting.held_minor
        if posting.posted_minor:
            is_payer = account_id == transfer.from_account_id
            entry = EntryRow(
                account_id,
                posting.posted_minor,
                index,
                account.currency,
                transfer.to_account_id if is_payer else transfer.from_account_id,
                transfer.transaction_id,
                transfer.memo,
                at.at_ms,
                at.partition,
                at.sequence,
                kind,
            )
            state.entries.rows.append(entry)


# --- transactions and holds ---


def _transaction_completed(state: State, event: events.TransactionCompleted, at: Context) -> None:
    hold_id = event.capture.hold_id if event.capture else ""
    state.transfers.rows += transaction_rows(state, event, hold_id, _LOCAL, at)
    _share_posted(state, event, at)


def _transaction_rejected(state: State, event: events.TransactionRejected, at: Context) -> None:
    if event.payer_ids:  # otherwise it consumed no key
        _end_transaction(
            state, transaction_rows(state, event, event.hold_id, _LOCAL, at), event, at
        )


def _transaction_begun(state: State, event: events.TransactionBegun, at: Context) -> None:
    key = at.partition, event.from_account_id, event.transaction_id
    state.started[key] = transaction_rows(state, event, event.hold_id, Coordination.TCC, at)
    _reserve_and_clear(state, event, at)


def _transaction_finished(state: State, event: events.TransactionFinished, at: Context) -> None:
    rows = state.started.pop((at.partition, event.from_account_id, event.transaction_id))
    _end_transaction(state, rows, event, at)


def _end_transaction(
    state: State,
    rows: list[TransferRow],
    outcome: events.TransactionRejected | events.TransactionFinished,
    at: Context,
) -> None:
    for row in rows:
        row.leg = None if row.transfer_index is None else outcome.transfer_index
    _end(state, rows, outcome.reason, at)


def transaction_rows(
    state: State,
    event: _Transaction,
    hold_id: str,
    coordination: int,
    at: Context,
) -> list[TransferRow]:
    """Return a transaction's rows if it completes. One of a single transfer is a plain transfer."""
    terms = event.terms
    refund = terms if isinstance(terms, Refund) else None
    return [
        TransferRow(
            event.transaction_id,
            each.from_account_id,
            each.to_account_id,
            each.amount_minor,
            state.currency(each.currency),
            with_metadata_of(event.transfers[0].memo, each.memo) if index else each.memo,
            _COMPLETED,
            None,
            coordination,
            at.caller,
            at.at_ms,
            at.partition,
            at.sequence,
            transfer_index=index if len(event.transfers) > 1 else None,
            hold_id=hold_id or None,
            refund_of_account_id=refund.from_account_id if refund else None,
            refund_of_transaction_id=refund.transaction_id if refund else None,
            force=is_forced(terms),
            requested_amount=terms.requested_minor if isinstance(terms, UpTo) else None,
        )
        for index, each in enumerate(event.transfers)
    ]


def _share_posted(
    state: State, event: events.TransactionCompleted | events.SharePosted, at: Context
) -> None:
    _reserve_and_clear(state, event, at)
    is_single = len(event.transfers) == 1
    refund = event.terms if isinstance(event.terms, Refund) else None
    for entry in postings.transaction_entries(event):
        row = EntryRow(
            entry.account_id,
            entry.amount_minor,
            state.indexes[entry.account_id],
            state.currency(entry.currency),
            entry.counterparty_id,
            entry.transaction_id,
            entry.memo,
            at.at_ms,
            at.partition,
            at.sequence,
            postings.entry_kind(event, entry),
            None if is_single else entry.transfer_index,
            refund_of_account_id=refund.from_account_id if refund else None,
            refund_of_transaction_id=refund.transaction_id if refund else None,
            force=is_forced(event.terms),
        )
        state.entries.rows.append(row)
    if (capture := event.capture) is not None:
        hold = _close_hold(state, event.from_account_id, capture.hold_id, HoldStatus.CAPTURED, at)
        hold.captured_amount, hold.transaction_id = capture.captured_minor, event.transaction_id


def _reserve_and_clear(
    state: State, event: events.TransactionEvent | events.HoldEvent, at: Context
) -> None:
    """Apply the postings that make no entries: held funds, and money in transit."""
    for posting in postings.transaction_postings(event):
        if posting.account_id is None:  # IN_TRANSIT
            state.post_clearing(posting.posted_minor, posting.currency, at.at_ms, at.partition)
        elif posting.held_minor:
            state.accounts[state.indexes[posting.account_id]].held += posting.held_minor


def _hold_placed(state: State, event: events.HoldPlaced, at: Context) -> None:
    _reserve_and_clear(state, event, at)
    if event.replaced is not None:
        old = _close_hold(state, event.account_id, event.replaced.hold_id, HoldStatus.VOIDED, at)
        old.replaced_by = event.hold_id
    state.holds[event.account_id, event.hold_id] = HoldRow(
        account_id=event.account_id,
        hold_id=event.hold_id,
        amount=event.amount_minor,
        currency=state.currency(event.currency),
        memo=event.memo,
        status=HoldStatus.OPEN,
        expires_at=event.expires_at_ms or None,
        placed_at=at.at_ms,
        partition=at.partition,
        sequence=at.sequence,
        replaces=event.replaced.hold_id if event.replaced else None,
    )


def _hold_released(
    state: State, event: events.HoldVoided | events.HoldExpired, at: Context
) -> None:
    _reserve_and_clear(state, event, at)
    status = HoldStatus.VOIDED if isinstance(event, events.HoldVoided) else HoldStatus.EXPIRED
    _close_hold(state, event.account_id, event.hold_id, status, at)


def _close_hold(
    state: State, account_id: str, hold_id: str, status: HoldStatus, at: Context
) -> HoldRow:
    hold = state.holds.pop((account_id, hold_id))
    hold.status, hold.closed_at = status, at.at_ms
    hold.partition, hold.sequence = at.partition, at.sequence
    state.closed_holds.rows.append(hold)
    return hold


HANDLERS: Final[Mapping[type, Callable[[State, Any, Context], None]]] = {
    events.AccountOpened: _account_opened,
    events.AccountChanged: _account_changed,
    events.PartitionSplit: _partition_split,
    events.AssetDefined: _asset_defined,
    events.TransferCompleted: _transfer_completed,
    events.TransferRejected: _transfer_rejected,
    events.TransferSent: _transfer_sent,
    events.CreditApplied: _credit_applied,
    events.TransferReturned: _transfer_returned,
    events.OutboxSettled: _outbox_settled,
    events.TransferStarted: _branch_event,
    events.StepTaken: _branch_event,
    events.StepRejected: _branch_event,
    events.TransferFinished: _branch_event,
    events.TransactionCompleted: _transaction_completed,
    events.TransactionRejected: _transaction_rejected,
    events.TransactionBegun: _transaction_begun,
    events.ShareReserved: _reserve_and_clear,
    events.SharePosted: _share_posted,
    events.ShareReleased: _reserve_and_clear,
    events.TransactionFinished: _transaction_finished,
    events.HoldPlaced: _hold_placed,
    events.HoldReplaced: _hold_placed,
    events.HoldVoided: _hold_released,
    events.HoldExpired: _hold_released,
}
"""Other events change no table."""
