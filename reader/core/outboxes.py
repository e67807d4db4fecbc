"""Projects the transfers that go through outboxes: debits, credits, returns and settlements.

A debit is one row, which never changes. Its outcome is in the `SettlementRow` that covers it, so
settling a range costs the same whatever its length. Only the sequences of unsettled debits are kept
in memory, along with the requests that await them. Requests are not persisted, because the proxies
resend them after a restart.
"""

from array import array
from collections import defaultdict, deque
from collections.abc import Iterator
from heapq import merge
from itertools import islice
from typing import Final, NamedTuple

import numpy as np

from contracts.accounts import Accounts
from contracts.arrays import Numbers
from contracts.coordination import Coordination
from contracts.messages.batches import COMPLETED, sent_ranges
from contracts.messages.events import (
    CreditApplied,
    CreditRejected,
    OutboxSettled,
    TransferReturned,
    TransferSent,
)
from contracts.messages.frames import DecidedBatch
from contracts.messages.results import BatchResult, Result
from contracts.postings import READER_OUTBOX_MOVES
from contracts.rejections import Rejection
from reader.core.batch_rows import DecidedRows, ReceivedRows
from reader.core.changes import changes_of
from reader.core.context import Applier, Context, Results, ignore
from reader.core.memtable import Memtable
from reader.core.rows import (
    NO_ACCOUNT,
    OUTCOMES,
    SETTLEMENTS,
    OutboxState,
    Return,
    SettlementRow,
    State,
    TransferRow,
)

_CHOREOGRAPHY: Final = Coordination.CHOREOGRAPHY


class _WaitingRequest(NamedTuple):
    """The request for a single transfer that is unsettled."""

    debit: TransferRow
    proxy_id: str
    request_number: int


class _WaitingBatch:
    """The request for a batch with unsettled transfers, and its outcomes so far."""

    __slots__ = ("_first_number", "_replayed", "_stored", "codes", "first_sequence", "proxy_id")

    def __init__(self, decided: DecidedBatch) -> None:
        self.first_sequence = decided.first_sequence
        self.proxy_id = decided.transfers.sender_id
        self.codes = np.frombuffer(decided.outcomes.final_codes, np.uint8).copy()
        self._first_number = decided.transfers.first_number
        self._replayed = decided.outcomes.replayed
        self._stored = decided.outcomes.stored

    def report(self, results: Results) -> None:
        """Add the outcomes so far to a frame's results, replacing any earlier ones."""
        result = BatchResult(self._first_number, self.codes.tobytes(), self._replayed, self._stored)
        results.batches[self.proxy_id, self._first_number] = result


class _Outbox:
    """The unsettled transfers to one partition, oldest first."""

    __slots__ = ("batches", "debits", "first_offset", "requests", "returns")

    def __init__(self) -> None:
        self.first_offset = 0
        self.debits = array("q")
        """Sequences of the debits, from `first_offset` on."""
        self.requests: deque[_WaitingRequest] = deque()
        self.batches: deque[tuple[_WaitingBatch, Numbers]] = deque()
        """Each batch, with the indexes of its transfers that are still in this outbox."""
        self.returns: dict[int, tuple[TransferRow, Rejection]] = {}
        """Debit's sequence → its return, until the settlement later in the same frame."""

    @property
    def end_offset(self) -> int:
        """The offset of the next transfer."""
        return self.first_offset + len(self.debits)


class Outboxes:
    """This partition's branches of the transfers to and from other partitions."""

    def __init__(self, state: State, accounts: Accounts, memtable: Memtable) -> None:
        """Resume from the unsettled transfers in `state`."""
        self._accounts = accounts
        self._memtable = memtable
        self._outboxes: defaultdict[int, _Outbox] = defaultdict(_Outbox)
        for receiver, first_offset, debits in state.outboxes:
            self._outboxes[receiver].first_offset = first_offset
            self._outboxes[receiver].debits.frombytes(debits)

    @property
    def appliers(self) -> dict[type, Applier]:
        """Methods that apply events, by the event's type. None of them returns a result."""
        return {
            TransferSent: self._transfer_sent,
            TransferReturned: self._transfer_returned,
            OutboxSettled: self._outbox_settled,
            CreditApplied: self._credit_applied,
            CreditRejected: ignore,  # the payer's partition records the outcome
        }

    @property
    def states(self) -> list[OutboxState]:
        """The outboxes in the form that snapshots store."""
        return [
            OutboxState(receiver, outbox.first_offset, outbox.debits.tobytes())
            for receiver, outbox in sorted(self._outboxes.items())
        ]

    def restart(self) -> None:
        """Restart all offsets at 0, as a split does."""
        assert not self.unsettled_count, "nothing is in flight during a split"
        self._outboxes.clear()

    # --- unsettled transfers ---

    @property
    def unsettled_count(self) -> int:
        """Number of transfers in the outboxes."""
        return sum(len(outbox.debits) for outbox in self._outboxes.values())

    def is_unsettled(self, debit: TransferRow) -> bool:
        """Return whether a debit is still in its outbox."""
        debits = self._outboxes[debit.receiver].debits
        return bool(debits) and debits[0] <= debit.sequence

    def unsettled(self) -> Numbers:
        """Return the sequences of all unsettled debits, in no particular order."""
        return np.frombuffer(b"".join(each.debits for each in self._outboxes.values()), np.int64)

    def first_unsettled(self) -> dict[int, int]:
        """Return the sequence of the oldest debit in each outbox that has one, by receiver."""
        return {number: each.debits[0] for number, each in self._outboxes.items() if each.debits}

    def oldest_unsettled(self, limit: int) -> Iterator[int]:
        """Yield the sequences of at most `limit` unsettled debits, oldest first."""
        return islice(merge(*(outbox.debits for outbox in self._outboxes.values())), limit)

    # --- columnar frames ---

    def send(self, decided: DecidedBatch, rows: DecidedRows) -> None:
        """Debit the payers of a batch's cross-partition transfers, and fill the outboxes."""
        self._accounts.post_moves(READER_OUTBOX_MOVES[TransferSent], *rows.debits())
        for receiver, first_offset, indexes in sent_ranges(decided.outcomes):
            outbox = self._outboxes[receiver]
            assert first_offset == outbox.end_offset, "offsets have no gaps"
            outbox.debits.frombytes((decided.first_sequence + indexes).tobytes())

    def await_settlement(self, decided: DecidedBatch) -> None:
        """Report a batch's outcomes again whenever some of its transfers are settled."""
        batch = _WaitingBatch(decided)
        for receiver, _, indexes in sent_ranges(decided.outcomes):
            self._outboxes[receiver].batches.append((batch, indexes))

    def receive(self, rows: ReceivedRows) -> None:
        """Credit the payees of a received batch."""
        for payees, amounts_minor in rows.credits():
            self._accounts.post_moves(READER_OUTBOX_MOVES[CreditApplied], payees, amounts_minor)

    # --- one event each: see `Applier` ---

    def _transfer_sent(
        self, event: TransferSent, sequence: int, request_number: int, context: Context
    ) -> None:
        accounts, outbox = self._accounts, self._outboxes[event.receiver]
        assert event.offset == outbox.end_offset, "offsets have no gaps"
        payer = accounts.numbers[event.from_account_id]
        accounts.post_move(READER_OUTBOX_MOVES[TransferSent], payer, event.amount_minor)
        row = TransferRow(
            sequence,
            context.at_ms,
            payer,
            NO_ACCOUNT,
            event.transaction_id,
            event.memo,
            event.amount_minor,
            accounts.posted_minor[payer],
            0,
            event.to_account_id,
            event.receiver,
        )
        pending = self._memtable.pending
        pending.rows.append(row)
        pending.sequence_by_key[accounts.account_ids[payer], event.transaction_id] = sequence
        pending.sequences_of[payer].append(sequence)
        pending.sequences_of[OUTCOMES].append(sequence)
        outbox.debits.append(sequence)
        if not context.is_batch:
            outbox.requests.append(_WaitingRequest(row, context.sender_id, request_number))
        if context.changes is not None:
            context.changes.extend(changes_of(row, accounts))

    def _credit_applied(
        self, event: CreditApplied, sequence: int, _number: int, context: Context
    ) -> None:
        self._credit(event, sequence, context)

    def _transfer_returned(
        self, event: TransferReturned, sequence: int, _number: int, context: Context
    ) -> None:
        row = self._credit(event, sequence, context)
        self._outboxes[event.receiver].returns[event.debit_sequence] = row, event.reason

    def _credit(
        self, event: CreditApplied | TransferReturned, sequence: int, context: Context
    ) -> TransferRow:
        """Post an amount that arrives from another partition, then add and return its row."""
        move = READER_OUTBOX_MOVES[type(event)]
        account_id, remote_id = event.to_account_id, event.from_account_id
        if is_return := not move.receives:
            account_id, remote_id = remote_id, account_id
        accounts = self._accounts
        account = accounts.numbers[account_id]
        accounts.post_move(move, account, event.amount_minor)
        row = TransferRow(
            sequence,
            context.at_ms,
            NO_ACCOUNT,
            account,
            event.transaction_id,
            event.memo,
            event.amount_minor,
            0,
            accounts.posted_minor[account],
            remote_id,
            is_return=is_return,
        )
        pending = self._memtable.pending
        pending.rows.append(row)
        pending.sequences_of[account].append(sequence)
        if context.changes is not None:
            context.changes.extend(changes_of(row, accounts))
        return row

    def _outbox_settled(
        self, event: OutboxSettled, sequence: int, _number: int, context: Context
    ) -> None:
        outbox = self._outboxes[event.receiver]
        count = event.end_offset - outbox.first_offset
        assert 0 < count <= len(outbox.debits), "only transfers in the outbox are settled"
        returns = outbox.returns.items()
        settlement = SettlementRow(
            sequence,
            context.at_ms,
            outbox.debits[0],
            outbox.debits[count - 1],
            event.receiver_sequence,
            {debit: Return(row.sequence, int(reason)) for debit, (row, reason) in returns},
        )
        pending = self._memtable.pending
        pending.rows.append(settlement)
        pending.sequences_of[SETTLEMENTS + event.receiver].append(sequence)
        _resolve_requests(outbox, settlement, context.results)
        _resolve_batches(outbox, settlement, context.results)
        del outbox.debits[:count]
        outbox.first_offset = event.end_offset
        outbox.returns.clear()


def _resolve_requests(outbox: _Outbox, settlement: SettlementRow, results: Results) -> None:
    """Report the outcomes of the single transfers that a settlement covers."""
    requests, returns = outbox.requests, outbox.returns
    while requests and requests[0].debit.sequence <= settlement.last_debit:
        debit, proxy_id, number = requests.popleft()
        if debit.sequence in returns:
            returned, reason = returns[debit.sequence]
            outcome = (returned.payee_balance_minor, returned.sequence, returned.at_ms)
            result = Result(number, reason, *outcome, duplicate=False, coordination=_CHOREOGRAPHY)
        else:
            result = Result(
                number,
                None,
                debit.payer_balance_minor,
                debit.sequence,
                settlement.at_ms,
                False,  # noqa: FBT003  # positional is quicker
                _CHOREOGRAPHY,
                settlement.receiver_sequence,
            )
        results.singles.setdefault(proxy_id, []).append(result)


def _resolve_batches(outbox: _Outbox, settlement: SettlementRow, results: Results) -> None:
    """Report the outcomes so far of the batches that a settlement covers, wholly or in part."""
    while outbox.batches:
        batch, indexes = outbox.batches[0]
        count = int(indexes.searchsorted(settlement.last_debit - batch.first_sequence, "right"))
        if not count:
            return
        batch.codes[indexes[:count]] = COMPLETED
        for debit, (_, reason) in outbox.returns.items():
            if 0 <= debit - batch.first_sequence < len(batch.codes):
                batch.codes[debit - batch.first_sequence] = reason
        batch.report(results)
        if count < len(indexes):
            outbox.batches[0] = batch, indexes[count:]
            return
        outbox.batches.popleft()
