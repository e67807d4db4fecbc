"""The rows of a decided batch, kept in columnar form until they are looked up."""

from collections.abc import Iterator, Mapping
from functools import cached_property
from itertools import compress, pairwise
from typing import Final

import numpy as np

from contracts.identifiers import IdempotencyKey
from contracts.messages.batches import (
    COMPLETED,
    DUPLICATE,
    Numbers,
    Texts,
    accounts_of,
    texts_in,
)
from contracts.messages.frames import DecidedBatch
from contracts.postings import PostingColumn, batch_postings, net_changes
from contracts.rejections import KEY_NOT_CONSUMED
from infra.storage.rows import GROUP_ROWS, RowGroup, Table, in_groups
from reader.core.fingerprints import KeyFingerprints, Records, Sums, fingerprints_of, records_of
from reader.core.rows import OUTCOMES, TRANSFER_TAG, RejectionRow, TransferRow

_HAS_ROW: Final = ~np.isin(np.arange(256), [DUPLICATE, *KEY_NOT_CONSUMED])
"""Outcome code → whether that outcome produces a row."""


class BatchRows:
    """The rows of one batch, with the same lookup interface as `memtable.EventRows`."""

    def __init__(
        self,
        decided: DecidedBatch,
        accounts: Numbers,
        posted_minor: Numbers,
        fingerprints: KeyFingerprints,
    ) -> None:
        """Take the numbers of the batch's accounts and their posted balances before the batch.

        An account that was never opened has NO_ACCOUNT and a balance of 0.
        """
        self.first_sequence = decided.first_sequence
        self._at_ms = decided.at_ms
        self._batch = batch = decided.transfers
        self._numbers = accounts
        self._before = posted_minor
        self._fingerprints = fingerprints
        self._payers = np.frombuffer(batch.payers, "<u4")
        self._payees = np.frombuffer(batch.payees, "<u4")
        self._amounts = np.frombuffer(batch.amounts_minor, "<i8")
        codes = np.frombuffer(decided.outcomes.codes or bytes(batch.count), np.uint8)
        self._codes = codes
        self._is_completed = codes == COMPLETED
        self.changes_minor = net_changes(self._postings, len(accounts))
        """What the batch adds to the posted balance of each of its accounts."""

    @property
    def slim_count(self) -> int:
        """Number of transfers that take little memory, because they have no references."""
        return 0 if self._batch.references else self._batch.count

    # --- balances ---

    @property
    def _postings(self) -> tuple[PostingColumn, ...]:
        moved = np.where(self._is_completed, self._amounts, 0)
        return batch_postings(self._payers, self._payees, moved)

    @property
    def _balances(self) -> Numbers:
        """Posted balances after each transfer, shape (2, transfers): payers, then payees."""
        postings = self._postings
        # 16 bits are enough for the accounts of a batch, and sort fastest.
        accounts = np.stack([each.accounts for each in postings], axis=1).astype(np.uint16).ravel()
        moved = np.stack([each.posted_minor for each in postings], axis=1).ravel()
        order = accounts.argsort(kind="stable")
        # The running sum does not reset between accounts, so subtract the preceding ones.
        starts = self._before + self.changes_minor - np.cumsum(self.changes_minor)
        balances = np.empty_like(moved)
        balances[order] = np.cumsum(moved[order]) + starts[accounts[order]]
        return balances.reshape(-1, len(postings)).T.copy()

    # --- lookups ---

    def until(self, sequence: int) -> TransferRow | RejectionRow | None:
        """Return the newest row up to a sequence, None if all are later."""
        offset = min(sequence - self.first_sequence, self._batch.count - 1)
        while offset >= 0 and not _HAS_ROW[self._codes[offset]]:
            offset -= 1
        return self._row(offset) if offset >= 0 else None

    def first_after(self, at_ms: int) -> int | None:
        """Return the first sequence if the batch was decided after `at_ms`, otherwise None."""
        return self.first_sequence if self._at_ms > at_ms else None

    def sequences(self, key: int, after: int, before: int, count: int) -> list[int]:
        """Return up to `count` sequences under `key` in (after, before), newest first."""
        if key == OUTCOMES:
            found = self._outcomes
        else:
            is_match = self._numbers == key
            is_entry = (is_match[self._payers] | is_match[self._payees]) & self._is_completed
            found = self.first_sequence + np.flatnonzero(is_entry)
        newest_first: list[int] = found[(found > after) & (found < before)][::-1][:count].tolist()
        return newest_first

    def find_keys(self, wanted: Mapping[bytes, IdempotencyKey]) -> dict[IdempotencyKey, int]:
        """Return the sequences of the keys found here. `wanted` maps fingerprints to keys."""
        known = self._sequences
        return {key: known[each] for each, key in wanted.items() if each in known}

    @cached_property
    def _sequences(self) -> dict[bytes, int]:
        """Fingerprint of an idempotency key → the sequence of its outcome."""
        return dict(zip(fingerprints_of(self._sums), self._outcomes.tolist(), strict=True))

    @property
    def _sums(self) -> Sums:
        """Hash sums of the idempotency keys that have an outcome here."""
        sums = self._fingerprints.transactions(self._transaction_ids)
        sums += self._fingerprints.payers(self._account_ids).take(self._payers, axis=0)
        return sums.take(self._outcomes - self.first_sequence, axis=0)

    @property
    def _outcomes(self) -> Numbers:
        """Sequences of the outcomes that this batch records, which excludes duplicates."""
        return self.first_sequence + np.flatnonzero(_HAS_ROW[self._codes])

    # --- flushing ---

    def row_groups(self) -> Iterator[RowGroup]:
        """Yield the rows in their on-disk form."""
        starts = np.arange(0, self._batch.count, GROUP_ROWS)
        are_completed = np.logical_and.reduceat(self._is_completed, starts)
        changes = starts[np.flatnonzero(np.diff(are_completed)) + 1].tolist()
        for start, end in pairwise([0, *changes, self._batch.count]):
            if self._is_completed[start:end].all():
                yield from self._table.groups(start, end)
            else:
                offsets = np.flatnonzero(_HAS_ROW[self._codes[start:end]]) + start
                yield from in_groups(map(self._row, offsets.tolist()))

    def records(self) -> Records:
        """Return the on-disk records that map idempotency keys to sequences."""
        return records_of(self._sums, self._outcomes)

    def index(self) -> Numbers:
        """Return the index entries, shape (2, entries): row keys, then their sequences."""
        offsets, outcomes = np.flatnonzero(self._is_completed), self._outcomes
        moved = self.first_sequence + offsets
        payers, payees = (self._numbers[each[offsets]] for each in (self._payers, self._payees))
        keys = np.concatenate([payers, payees, np.full(len(outcomes), OUTCOMES)])
        return np.stack([keys, np.concatenate([moved, moved, outcomes])])

    # --- rows ---

    @property
    def transfers(self) -> Iterator[TransferRow]:
        """Yield the rows of the completed transfers."""
        return compress(self._table.rows(TransferRow), self._is_completed.tolist())

    def _row(self, offset: int) -> TransferRow | RejectionRow:
        """Return the row of a transfer that has one."""
        _, *fields = self._table[offset]
        row, code = TransferRow(*fields), int(self._codes[offset])
        if code == COMPLETED:
            return row
        ids = self._account_ids
        return RejectionRow(
            row.sequence,
            row.at_ms,
            ids[self._payers[offset]].decode(),
            ids[self._payees[offset]].decode(),
            row.transaction_id,
            row.reference,
            row.amount_minor,
            self._batch.currency,
            code,
            row.payer_balance_minor,
        )

    @cached_property
    def _table(self) -> Table:
        """The rows, as if all transfers were completed."""
        columns = (
            self._numbers[self._payers],
            self._numbers[self._payees],
            self._transaction_ids,
            np.array([text.encode() for text in self._batch.references] or b""),
            self._amounts,
            *self._balances,
        )
        return Table.of(TRANSFER_TAG, self.first_sequence, self._at_ms, columns)

    @cached_property
    def _account_ids(self) -> Texts:
        return accounts_of(self._batch)

    @property
    def _transaction_ids(self) -> Texts:
        ends = np.frombuffer(self._batch.id_ends, "<i4")
        lengths = np.diff(ends, prepend=np.int32(0))
        return texts_in(self._batch.transaction_ids.encode(), lengths)
