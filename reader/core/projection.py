"""One partition's projection, which folds a journal into balances, results and rows.

It takes chained frames (see `contracts.chain`), returns results for the proxies, and adds history
rows to the memtable. It performs no I/O.
"""

from itertools import islice
from typing import Final

import numpy as np

from contracts.accounts import Accounts
from contracts.identifiers import IdempotencyKey
from contracts.messages.batches import numbers_of
from contracts.messages.changes import Change, Direction
from contracts.messages.events import (
    AccountChanged,
    AccountChangeRejected,
    AccountOpenDeduplicated,
    AccountOpened,
    AccountOpenRejected,
    EpochOpened,
    TimestampClosed,
    TransferCompleted,
    TransferDeduplicated,
    TransferForbidden,
    TransferRejected,
)
from contracts.messages.frames import DecidedBatch, JournalFrame, ReceivedBatch
from contracts.messages.results import Result, duplicate_transfer
from contracts.rejections import KEY_NOT_CONSUMED, Rejection
from reader.core.batch_rows import BatchRows
from reader.core.changes import changes_of
from reader.core.context import Applier, Context
from reader.core.coordinated import CoordinatedTransfers
from reader.core.directory import Directory
from reader.core.memtable import Memtable
from reader.core.rows import (
    NO_ACCOUNT,
    OUTCOMES,
    SETTINGS,
    Cursor,
    RejectionRow,
    SettingsRow,
    State,
    TimestampRow,
    TransferRow,
)

COLUMNS_MIN: Final = 256
"""Smaller batches are applied as single events: columns would save little time, and lookups would
have to search hundreds of parts.
"""


class Projection:
    """The accounts of one partition as of `cursor`, and their recent history."""

    def __init__(
        self, state: State, memtable: Memtable, payments: dict[IdempotencyKey, int]
    ) -> None:
        """Resume from `state`, adding rows to `memtable`. `payments`: see CoordinatedTransfers."""
        self.cursor = state.cursor
        self.at_ms = state.at_ms
        """Timestamp of the newest event. The tip's can be later, if a source has no events."""
        self.memtable = memtable
        memtable.fingerprints.use(state.fingerprint_key)
        self.accounts = accounts = Accounts(checks_limits=False)
        """The accounts; read-only for callers. The writer has already enforced their limits."""
        if state.accounts:
            accounts.load_state(iter(state.accounts))
        self.directory = Directory(accounts)
        self.coordinated = CoordinatedTransfers(state, accounts, memtable, payments)
        # A dict is the fastest way to dispatch on the event's type.
        self._appliers: dict[type, Applier] = {
            EpochOpened: self._epoch_opened,
            AccountOpened: self._account_opened,
            AccountOpenDeduplicated: self._account_open_deduplicated,
            AccountOpenRejected: self._account_rejected,
            AccountChanged: self._account_changed,
            AccountChangeRejected: self._account_rejected,
            TransferCompleted: self._transfer_completed,
            TransferRejected: self._transfer_rejected,
            TransferForbidden: self._transfer_forbidden,
            TransferDeduplicated: self._transfer_deduplicated,
            TimestampClosed: self._timestamp_closed,
            **self.coordinated.appliers,
        }

    def apply(
        self, frame: JournalFrame, cursor: Cursor, changes: list[Change] | None = None
    ) -> dict[str, list[Result]]:
        """Apply the frame that leads to `cursor`, and return its results by proxy, in order.

        A decided batch returns none, because the frame itself holds its outcomes. Account changes
        are appended to `changes`, if given.
        """
        if isinstance(frame, DecidedBatch):
            if frame.count < COLUMNS_MIN:
                self.apply(frame.expanded(), cursor, changes)
            else:
                self._apply_batch(frame, changes)
                self.cursor = cursor
            return {}
        if isinstance(frame, ReceivedBatch):
            frame = frame.expanded()
        results: dict[str, list[Result]] = {}
        appliers = self._appliers
        sequence = frame.first_sequence
        events = iter(frame.events)
        for source in frame.sources:
            if not source.count:
                continue
            at_ms = source.at_ms
            if at_ms != self.at_ms:
                self._note_time(sequence, at_ms)
            context = Context(at_ms, source.sender_id, results, changes)
            responses = results.setdefault(source.sender_id, [])
            request_number = source.first_number
            for event in islice(events, source.count):
                result = appliers[type(event)](event, sequence, request_number, context)
                if result is not None:
                    responses.append(result)
                sequence += 1
                request_number += 1
        assert sequence == cursor.tip.sequence + 1, "chain and projection count alike"
        self.cursor = cursor
        # Many sources are steps of writers, which get no results.
        return {sender_id: responses for sender_id, responses in results.items() if responses}

    def _apply_batch(self, decided: DecidedBatch, changes: list[Change] | None) -> None:
        """Apply a batch, with the same effect as applying its events one by one."""
        if decided.at_ms != self.at_ms:
            self._note_time(decided.first_sequence, decided.at_ms)
        numbers = numbers_of(decided.transfers, self.accounts.numbers, decided.outcomes)
        is_known = numbers != NO_ACCOUNT
        before = np.zeros(len(numbers), np.int64)
        before[is_known] = np.frombuffer(self.accounts.posted_minor, np.int64)[numbers[is_known]]
        group = BatchRows(decided, numbers, before, self.memtable.fingerprints)
        self.accounts.post_net(numbers, group.changes_minor)
        self.memtable.add(group)
        if changes is not None:
            for transfer in group.transfers:
                changes += changes_of(transfer, self.accounts)

    def _note_time(self, sequence: int, at_ms: int) -> None:
        self.at_ms = at_ms
        self.memtable.pending.rows.append(TimestampRow(sequence, at_ms))

    # --- one event each: see `Applier` ---

    def _epoch_opened(
        self, event: EpochOpened, _sequence: int, _number: int, _context: Context
    ) -> None:
        self.memtable.fingerprints.use(event.fingerprint_key)

    def _account_opened(
        self, event: AccountOpened, sequence: int, request_number: int, context: Context
    ) -> Result:
        self.directory.open(event, sequence, context.at_ms)
        return Result(request_number, None, 0, sequence, context.at_ms, duplicate=False)

    def _account_open_deduplicated(
        self, event: AccountOpenDeduplicated, _sequence: int, request_number: int, _context: Context
    ) -> Result:
        number = self.accounts.numbers[event.account_id]
        return Result(
            request_number=request_number,
            rejection=None,
            balance_minor=0,
            sequence=self.accounts.opened_sequence[number],
            at_ms=self.accounts.opened_at_ms[number],
            duplicate=True,
        )

    def _account_changed(
        self, event: AccountChanged, sequence: int, request_number: int, context: Context
    ) -> Result:
        number = self.accounts.numbers[event.account_id]
        settings = SettingsRow(
            sequence=sequence,
            at_ms=context.at_ms,
            account=number,
            owner=event.owner,
            overdraft_limit_minor=event.overdraft_limit_minor,
            status=int(event.status),
        )
        self.directory.change(event, sequence)
        pending = self.memtable.pending
        pending.rows.append(settings)
        pending.sequences_of[SETTINGS + number].append(sequence)
        posted_minor, held_minor = (
            self.accounts.posted_minor[number],
            self.accounts.held_minor[number],
        )
        if context.changes is not None:
            context.changes.append(
                Change(
                    account_id=event.account_id,
                    sequence=sequence,
                    at_ms=context.at_ms,
                    posted_minor=posted_minor,
                    held_minor=held_minor,
                    transaction_id="",
                    amount_minor=0,
                    direction=Direction.SETTINGS,
                )
            )
        return Result(request_number, None, posted_minor, sequence, context.at_ms, duplicate=False)

    def _account_rejected(
        self,
        event: AccountOpenRejected | AccountChangeRejected,
        sequence: int,
        request_number: int,
        context: Context,
    ) -> Result:
        return Result(
            request_number=request_number,
            rejection=event.reason,
            balance_minor=self.directory.posted_minor(event.account_id),
            sequence=sequence,
            at_ms=context.at_ms,
            duplicate=False,
        )

    def _timestamp_closed(
        self, _event: TimestampClosed, sequence: int, request_number: int, context: Context
    ) -> Result:
        return Result(request_number, None, 0, sequence, context.at_ms, duplicate=False)

    def _transfer_completed(
        self, event: TransferCompleted, sequence: int, request_number: int, context: Context
    ) -> Result:
        # The hot path: every transfer pays for every line here.
        accounts, at_ms, transaction_id = self.accounts, context.at_ms, event.transaction_id
        payer = accounts.numbers[event.from_account_id]
        payee = accounts.numbers[event.to_account_id]
        accounts.post_transfer(payer, payee, event.amount_minor)
        payer_balance = accounts.posted_minor[payer]
        row = TransferRow(
            sequence,
            at_ms,
            payer,
            payee,
            transaction_id,
            event.reference,
            event.amount_minor,
            payer_balance,
            accounts.posted_minor[payee],
        )
        pending = self.memtable.pending
        pending.rows.append(row)
        pending.sequence_by_key[accounts.account_ids[payer], transaction_id] = sequence
        sequences_of = pending.sequences_of
        sequences_of[payer].append(sequence)
        sequences_of[payee].append(sequence)
        sequences_of[OUTCOMES].append(sequence)
        if context.changes is not None:
            context.changes.extend(changes_of(row, accounts))
        return Result(request_number, None, payer_balance, sequence, at_ms, False)  # noqa: FBT003  # positional is quicker

    def _transfer_rejected(
        self, event: TransferRejected, sequence: int, request_number: int, context: Context
    ) -> Result:
        balance_minor = self.directory.posted_minor(event.from_account_id)
        if event.reason not in KEY_NOT_CONSUMED:
            row = RejectionRow(
                sequence=sequence,
                at_ms=context.at_ms,
                payer_id=event.from_account_id,
                payee_id=event.to_account_id,
                transaction_id=event.transaction_id,
                reference=event.reference,
                amount_minor=event.amount_minor,
                currency=event.currency,
                reason=int(event.reason),
                balance_minor=balance_minor,
            )
            pending = self.memtable.pending
            pending.rows.append(row)
            pending.sequence_by_key[row.payer_id, row.transaction_id] = sequence
            pending.sequences_of[OUTCOMES].append(sequence)
        return Result(
            request_number=request_number,
            rejection=event.reason,
            balance_minor=balance_minor,
            sequence=sequence,
            at_ms=context.at_ms,
            duplicate=False,
        )

    def _transfer_forbidden(
        self, _event: TransferForbidden, sequence: int, request_number: int, context: Context
    ) -> Result:
        reason = Rejection.ACCOUNT_NOT_OWNED
        return Result(request_number, reason, 0, sequence, context.at_ms, duplicate=False)

    def _transfer_deduplicated(
        self, event: TransferDeduplicated, _sequence: int, request_number: int, _context: Context
    ) -> Result:
        return duplicate_transfer(request_number, event.first_sequence)
