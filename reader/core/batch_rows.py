"""The rows of a decided or received batch, kept in columnar form until they are looked up."""

from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from functools import cached_property
from itertools import compress, pairwise
from typing import Any, Final

import numpy as np
from msgspec.structs import replace
from numpy.typing import NDArray

from contracts.arrays import Mask, Numbers
from contracts.identifiers import IdempotencyKey
from contracts.memos import PAIR_SEPARATOR
from contracts.messages.batches import (
    COMPLETED,
    DEFERRED,
    DUPLICATE,
    SENT,
    Texts,
    TransferBatch,
    accounts_of,
    codes_of,
    memos_of,
    texts_in,
)
from contracts.messages.events import CreditApplied, TransferSent
from contracts.messages.frames import DecidedBatch, ReceivedBatch
from contracts.postings import PostingColumn, batch_postings, net_changes, outbox_changes
from contracts.rejections import KEY_NOT_CONSUMED
from infra.storage.checked_file import check_may_block
from infra.storage.rows import Rows, Table
from infra.storage.segments import NO_KEYS, index_range, sequences_in, sorted_index
from reader.core.fingerprints import (
    NO_RECORDS,
    KeyFingerprints,
    Records,
    Sums,
    fingerprints_of,
    records_of,
)
from reader.core.row_sizes import BATCH_TRANSFER_BYTES, TERM_BYTES
from reader.core.rows import HOLDS, NO_ACCOUNT, OUTCOMES, SEARCH_TERMS, RejectionRow, TransferRow
from reader.core.search_terms import id_terms, memo_terms

_HAS_ROW: Final = ~np.isin(np.arange(256), [DUPLICATE, DEFERRED, *KEY_NOT_CONSUMED])
"""Outcome code → whether that outcome produces a row."""
_SLICE_ROWS: Final = 32
"""A batch is stored in slices of this many transfers. Those that all moved money become tables."""
_PADDING_BYTES_MAX: Final = 256
"""A column pads every memo to the longest. Beyond this much per row, they get no column."""
_OBJECT_BYTES: Final = 48
"""What such a memo takes besides its text."""
_NUMBERS_BYTES: Final = 48
"""The numbers and masks of one transfer."""


class ColumnarRows(ABC):
    """The rows of one columnar frame, with the same lookup interface as `memtable.EventRows`."""

    def __init__(self, frame: DecidedBatch | ReceivedBatch, has_row: Mask, is_posted: Mask) -> None:
        """The masks say which events produce a row, and which of them move money."""
        self.first_sequence = frame.first_sequence
        self._at_ms = frame.at_ms
        self._has_row = has_row
        self._is_posted = is_posted
        batches = (
            [frame.transfers]
            if isinstance(frame, DecidedBatch)
            else [each.transfers for each in frame.ranges]
        )
        id_bytes = sum(len(each.account_ids) + len(each.transaction_ids) for each in batches)
        size = id_bytes + _NUMBERS_BYTES * len(has_row)
        self._memos: Texts | None = None
        self._ragged_memos: list[bytes] = []
        """Replaces `_memos` if a few are much longer than the others."""
        if any(each.memos for each in batches):
            size += self._keep_memos(np.concatenate([memos_of(each)[0] for each in batches]))
        self.size_bytes: Final = max(size, BATCH_TRANSFER_BYTES * len(has_row))
        """Estimated memory: see `reader.core.row_sizes`."""

    def _keep_memos(self, memos: Texts) -> int:
        """Keep the memos in the form that suits them, and return the bytes that they take."""
        data = memos.view(np.uint8)
        text_bytes = int(np.count_nonzero(data))
        term_bytes = TERM_BYTES * int(np.count_nonzero(data == ord(PAIR_SEPARATOR)))
        if memos.nbytes - text_bytes > _PADDING_BYTES_MAX * len(memos):
            self._ragged_memos = memos.tolist()
            return text_bytes + _OBJECT_BYTES * len(memos) + term_bytes
        self._memos = memos
        return 2 * memos.nbytes + term_bytes  # the table copies them

    # --- lookups ---

    def until(self, sequence: int) -> TransferRow | RejectionRow | None:
        """Return the newest row up to a sequence, None if all are later."""
        index = min(sequence - self.first_sequence, len(self._has_row) - 1)
        while index >= 0 and not self._has_row[index]:
            index -= 1
        return self._row(index) if index >= 0 else None

    def rows_at(self, sequences: Sequence[int]) -> Iterator[TransferRow | RejectionRow]:
        """Yield the rows with these sequences, which the method `sequences` returned."""
        return map(self._row, [sequence - self.first_sequence for sequence in sequences])

    def first_after(self, at_ms: int) -> int | None:
        """Return the first sequence if the batch was decided after `at_ms`, otherwise None."""
        return self.first_sequence if self._at_ms > at_ms else None

    def sequences(self, key: int, after: int, before: int, count: int) -> list[int]:
        """Return up to `count` sequences under `key` in (after, before), newest first."""
        if HOLDS <= key < SEARCH_TERMS and key != OUTCOMES:
            return []
        low, high = index_range(key, self.first_sequence, after, before)
        entries = self._index if key < SEARCH_TERMS else self._term_index
        return sequences_in(entries, low, high, count, self.first_sequence)

    @abstractmethod
    def find_keys(self, wanted: Mapping[bytes, IdempotencyKey]) -> dict[IdempotencyKey, int]:
        """Return the sequences of the keys found here. `wanted` maps fingerprints to keys."""

    @cached_property
    def _index(self) -> memoryview:
        """The index entries as a segment has them, built by the first lookup."""
        check_may_block()
        return sorted_index(self.index(), self.first_sequence).data

    @cached_property
    def _term_index(self) -> memoryview:
        """The same for the search terms, built by the first search."""
        return sorted_index(self.search_index(), self.first_sequence).data

    # --- flushing ---

    def stored_rows(self) -> Iterator[Rows]:
        """Yield the rows to store: as tables where possible."""
        count = len(self._has_row)
        if self._ragged_memos:
            if self._has_row.any():
                yield map(self._row, np.flatnonzero(self._has_row).tolist())
            return
        if self._is_posted.all():
            yield self._table
            return
        starts = np.arange(0, count, _SLICE_ROWS)
        are_posted = np.logical_and.reduceat(self._is_posted, starts)
        changes = starts[np.flatnonzero(np.diff(are_posted)) + 1].tolist()
        for start, end in pairwise([0, *changes, count]):
            if self._is_posted[start:end].all():
                yield self._table.part(start, end)
            elif indexes := (np.flatnonzero(self._has_row[start:end]) + start).tolist():
                yield map(self._row, indexes)

    @abstractmethod
    def records(self) -> Records:
        """Return the on-disk records that map idempotency keys to sequences."""

    @abstractmethod
    def index(self) -> Numbers:
        """Return the index entries, shape (2, entries): row keys, then their sequences."""

    @abstractmethod
    def search_index(self) -> Numbers:
        """Return the index entries of the search terms, in the same shape."""

    # --- rows ---

    @property
    def transfers(self) -> Iterator[TransferRow]:
        """Yield the rows of the transfers that moved money."""
        if self._ragged_memos:
            return map(self._transfer_row, np.flatnonzero(self._is_posted).tolist())
        return compress(self._table.rows(TransferRow), self._is_posted.tolist())

    def _row(self, index: int) -> TransferRow | RejectionRow:
        """Return the row of a transfer that has one."""
        return self._transfer_row(index)

    def _transfer_row(self, index: int) -> TransferRow:
        row = TransferRow(*self._table.row(index))
        if self._ragged_memos:
            return replace(row, memo=self._ragged_memos[index].decode())
        return row

    @cached_property
    def _table(self) -> Table:
        """The rows, as if all transfers had moved money."""
        check_may_block()
        return Table(self.first_sequence, self._at_ms, self._columns())

    def _memo_column(self) -> Texts:
        return np.zeros(len(self._has_row), "S1") if self._memos is None else self._memos

    @abstractmethod
    def _columns(self) -> Sequence[NDArray[Any]]:
        """Return the fields of `TransferRow` after its timestamp."""


class DecidedRows(ColumnarRows):
    """The rows of a batch whose payers are in this partition."""

    def __init__(
        self,
        decided: DecidedBatch,
        accounts: Numbers,
        posted_minor: Numbers,
        fingerprints: KeyFingerprints,
    ) -> None:
        """Take the numbers of the batch's accounts and their posted balances before the batch.

        An account that is not open in this partition has NO_ACCOUNT and a balance of 0.
        """
        self._batch = batch = _without_memos(decided.transfers)
        self._receivers = decided.outcomes.receivers
        self._numbers = accounts
        self._before = posted_minor
        self._fingerprints = fingerprints
        self._payers = np.frombuffer(batch.payers, "<u4")
        self._payees = np.frombuffer(batch.payees, "<u4")
        self._amounts = np.frombuffer(batch.amounts_minor, "<i8")
        self._codes = codes = codes_of(batch, decided.outcomes)
        self._is_completed = codes == COMPLETED
        self._is_sent = codes == SENT
        super().__init__(decided, _HAS_ROW.take(codes), self._is_completed | self._is_sent)

    # --- balances ---

    def local_changes(self) -> Numbers:
        """Return what the transfers within the partition add to each of the batch's accounts."""
        return net_changes(self._local_postings(), len(self._numbers))

    def debits(self) -> tuple[Numbers, Numbers]:
        """Return the payers' numbers and the amounts of the transfers that went into outboxes."""
        return self._debits(self._is_sent)

    def spending(self) -> tuple[Numbers, Numbers]:
        """Like `debits`, for all transfers that passed their payers' checks."""
        return self._debits(self._is_completed | self._is_sent)

    def _debits(self, is_chosen: Mask) -> tuple[Numbers, Numbers]:
        chosen = np.flatnonzero(is_chosen)
        return self._numbers.take(self._payers.take(chosen)), self._amounts.take(chosen)

    def _local_postings(self) -> tuple[PostingColumn, PostingColumn]:
        return batch_postings(self._payers, self._payees, self._amounts * self._is_completed)

    def _balances(self) -> Numbers:
        """Return the posted balances after each transfer, shape (2, transfers): payers, payees."""
        postings = debits, _ = self._local_postings()
        if self._receivers:
            debits.posted_minor[:] += outbox_changes(TransferSent, self._amounts * self._is_sent)
        changes = net_changes(postings, len(self._numbers))
        # 16 bits are enough for the accounts of a batch, and sort fastest.
        accounts = np.stack([each.accounts for each in postings], axis=1).astype(np.uint16).ravel()
        moved = np.stack([each.posted_minor for each in postings], axis=1).ravel()
        order = accounts.argsort(kind="stable")
        # The running sum does not reset between accounts, so subtract the preceding ones.
        starts = self._before + changes - np.cumsum(changes)
        balances = np.empty_like(moved)
        balances[order] = np.cumsum(moved[order]) + starts[accounts[order]]
        return balances.reshape(-1, len(postings)).T.copy()

    # --- lookups ---

    def find_keys(self, wanted: Mapping[bytes, IdempotencyKey]) -> dict[IdempotencyKey, int]:
        """Return the sequences of the keys found here. `wanted` maps fingerprints to keys."""
        known = self._sequences
        return {key: known[each] for each, key in wanted.items() if each in known}

    @cached_property
    def _sequences(self) -> dict[bytes, int]:
        """Fingerprint of an idempotency key → the sequence that consumed it."""
        return dict(zip(fingerprints_of(self._sums), self._outcomes.tolist(), strict=True))

    @property
    def _sums(self) -> Sums:
        """Hash sums of the idempotency keys that this batch consumed."""
        sums = self._fingerprints.transactions(self._transaction_ids)
        sums += self._fingerprints.payers(self._account_ids).take(self._payers, axis=0)
        return sums.take(self._outcomes - self.first_sequence, axis=0)

    @property
    def _outcomes(self) -> Numbers:
        """Sequences of the transfers that consumed their idempotency keys."""
        return self.first_sequence + np.flatnonzero(self._has_row)

    # --- flushing ---

    def records(self) -> Records:
        """Return the on-disk records that map idempotency keys to sequences."""
        return records_of(self._sums, self._outcomes)

    def index(self) -> Numbers:
        """Return the index entries, shape (2, entries): row keys, then their sequences."""
        debited, credited = np.flatnonzero(self._is_posted), np.flatnonzero(self._is_completed)
        outcomes = np.flatnonzero(self._has_row)
        payers, payees = self._numbers[self._payers[debited]], self._numbers[self._payees[credited]]
        keys = np.concatenate([payers, payees, np.full(len(outcomes), OUTCOMES)])
        return np.stack([keys, self.first_sequence + np.concatenate([debited, credited, outcomes])])

    def search_index(self) -> Numbers:
        """Return the index entries of the search terms, in the same shape."""
        outcomes = np.flatnonzero(self._has_row)
        sequences = self.first_sequence + outcomes
        by_id = id_terms(self._fingerprints, self._transaction_ids.take(outcomes), sequences)
        if self._ragged_memos:
            memos = [*compress(self._ragged_memos, self._has_row.tolist())]
        elif self._memos is not None:
            memos = self._memos.take(outcomes).tolist()
        else:
            return by_id
        return np.concatenate([by_id, memo_terms(self._fingerprints, memos, sequences)], axis=1)

    # --- rows ---

    def _row(self, index: int) -> TransferRow | RejectionRow:
        row = self._transfer_row(index)
        if self._is_posted[index]:
            return row
        ids = self._account_ids
        return RejectionRow(
            row.sequence,
            row.at_ms,
            ids[self._payers[index]].decode(),
            ids[self._payees[index]].decode(),
            row.transaction_id,
            row.memo,
            row.amount_minor,
            self._batch.currency,
            int(self._codes[index]),
            row.payer_balance_minor,
        )

    def _columns(self) -> Sequence[NDArray[Any]]:
        columns = (
            self._numbers[self._payers],
            self._numbers[self._payees],
            self._transaction_ids,
            self._memo_column(),
            self._amounts,
            *self._balances(),
        )
        if not self._receivers:
            return columns
        remote_ids = np.where(self._numbers == NO_ACCOUNT, self._account_ids, b"")
        receivers = np.zeros(len(self._codes), np.int16)
        receivers[self._is_sent] = np.frombuffer(self._receivers, "<u2")
        return *columns, remote_ids.take(self._payees), receivers

    @cached_property
    def _account_ids(self) -> Texts:
        return accounts_of(self._batch)

    @property
    def _transaction_ids(self) -> Texts:
        return _transaction_ids(self._batch)


class ReceivedRows(ColumnarRows):
    """The rows of credits from other partitions. A rejected credit has none."""

    def __init__(self, received: ReceivedBatch, posted_minor: Numbers) -> None:
        """Take the posted balances of all accounts before the batch."""
        ranges = received.ranges
        self._batches = [_without_memos(each.transfers) for each in ranges]
        codes = np.concatenate([codes_of(each.transfers, each.outcomes) for each in ranges])
        is_applied = codes == COMPLETED
        super().__init__(received, is_applied, is_applied)
        self._payees: Numbers = np.concatenate(
            [
                np.frombuffer(each.outcomes.accounts, "<i4").take(_payees(each.transfers))
                for each in ranges
            ],
            dtype=np.int64,
        )
        amounts = b"".join(each.transfers.amounts_minor for each in ranges)
        self._amounts = np.frombuffer(amounts, "<i8")
        self._before = balances_of(self._payees, posted_minor)

    def credits(self) -> Iterator[tuple[Numbers, Numbers]]:
        """Yield the payees' numbers and the amounts of the applied credits, by currency."""
        currencies = [each.currency for each in self._batches]
        counts = [each.count for each in self._batches]
        for currency in dict.fromkeys(currencies):
            is_wanted = np.repeat([each == currency for each in currencies], counts)
            is_wanted &= self._is_posted
            yield self._payees[is_wanted], self._amounts[is_wanted]

    def _balances(self) -> Numbers:
        """Return the payee's posted balance after each credit."""
        # Sorting packed pairs is several times as fast as a stable argsort.
        packed = np.sort(self._payees << 32 | np.arange(len(self._payees)))
        order = packed & 0xFFFF_FFFF
        moved = outbox_changes(CreditApplied, self._amounts * self._is_posted).take(order)
        sums = np.cumsum(moved)
        # The running sum does not reset between accounts, so subtract the preceding ones.
        starts = np.flatnonzero(np.diff(packed >> 32, prepend=NO_ACCOUNT - 1))
        sums -= (sums - moved).take(starts).repeat(np.diff(starts, append=len(sums)))
        balances = np.empty_like(sums)
        balances[order] = sums
        return balances + self._before

    def find_keys(self, _wanted: Mapping[bytes, IdempotencyKey]) -> dict[IdempotencyKey, int]:
        """Return nothing: only the payer's partition records idempotency keys."""
        return {}

    def records(self) -> Records:
        """Return no records: see `find_keys`."""
        return NO_RECORDS

    def index(self) -> Numbers:
        """Return the index entries, shape (2, entries): row keys, then their sequences."""
        applied = np.flatnonzero(self._is_posted)
        return np.stack([self._payees.take(applied), self.first_sequence + applied])

    def search_index(self) -> Numbers:
        """Return no entries: only the payer's partition lists a payment."""
        return NO_KEYS

    def _columns(self) -> Sequence[NDArray[Any]]:
        batches, count = self._batches, len(self._payees)
        return (
            np.full(count, NO_ACCOUNT, np.int8),
            self._payees,
            np.concatenate([*map(_transaction_ids, batches)]),
            self._memo_column(),
            self._amounts,
            np.zeros(count, np.int8),
            self._balances(),
            np.concatenate([accounts_of(each).take(_payers(each)) for each in batches]),
        )


def balances_of(numbers: Numbers, posted_minor: Numbers) -> Numbers:
    """Return a copy of the posted balances of these accounts, with 0 for NO_ACCOUNT."""
    if not len(posted_minor):
        return np.zeros(len(numbers), np.int64)
    balances: Numbers = posted_minor.take(numbers) * (numbers != NO_ACCOUNT)
    return balances


def _without_memos(batch: TransferBatch) -> TransferBatch:
    """Drop the memos, which take a quarter of the memory as a column."""
    return replace(batch, memos=())


def _payers(batch: TransferBatch) -> NDArray[np.uint32]:
    return np.frombuffer(batch.payers, np.dtype("<u4"))


def _payees(batch: TransferBatch) -> NDArray[np.uint32]:
    return np.frombuffer(batch.payees, np.dtype("<u4"))


def _transaction_ids(batch: TransferBatch) -> Texts:
    lengths = np.diff(np.frombuffer(batch.id_ends, "<i4"), prepend=np.int32(0))
    return texts_in(batch.transaction_ids.encode(), lengths)
