"""Historical lookups in one partition, across the memtable and the segments on disk.

Each lookup searches the memtable first and the segments second. Rows only ever move in that
direction, so a lookup from any thread misses none.
"""

from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import chain
from typing import Final, TypeVar, cast

import numpy as np

from contracts.accounts import AccountSettings
from contracts.arrays import Numbers
from contracts.coordination import CREDIT_STEPS
from contracts.identifiers import IdempotencyKey
from contracts.messages.commands import AccountStatus
from contracts.messages.queries import Pair
from contracts.totals import Totals, decode_totals
from infra.storage.checked_file import CorruptFileError
from infra.storage.partition_store import PartitionStore
from infra.storage.rows import Row, Rows, StoredRow
from infra.storage.segments import NO_KEYS, Segment
from infra.storage.sorted_runs import KEY_BYTES
from reader.core.fingerprints import NO_RECORDS, fingerprints_of
from reader.core.memtable import AnyRows, EventRows, Memtable
from reader.core.rows import (
    HOLDS,
    OUTCOMES,
    SETTINGS,
    SETTLEMENTS,
    TOTALS,
    AnyRow,
    EntryRow,
    OutcomeRow,
    PostingsRow,
    SettingsRow,
    SettlementRow,
    StepRow,
    TimestampRow,
    TransferRow,
    credit_key,
    entry_row_of,
    hold_key,
    refunded_key,
    row_of,
)

_SEARCH_ROWS_MIN: Final = 8

_FIRST_STRIDE: Final = 256
"""Events after a debit among which its settlement is looked for first."""


Part = AnyRows | Segment
"""Rows of consecutive events, in memory or in a file."""

_R = TypeVar("_R", bound=Row)


class History:
    """One partition's history. Lookups raise CorruptFileError if a file they need is damaged."""

    def __init__(self, memtable: Memtable, files: PartitionStore) -> None:
        self._memtable = memtable
        self._files = files

    @property
    def search_rows(self) -> int:
        """Estimate the cost of one search, by key or by time, as a number of rows read.

        A search may visit every part, and small batches can leave over a thousand in the memtable.
        """
        rows = _SEARCH_ROWS_MIN + self._memtable.part_count
        with suppress(CorruptFileError):  # the search reports it
            rows += len(self._files.segments)
        return rows

    def parts(self) -> Iterator[Part]:
        """Yield the parts, newest first. Rows that are flushed meanwhile may come twice."""
        yield from self._memtable.parts
        yield from reversed(self._files.segments)

    # --- entries ---

    def entries_before(self, account: int, sequence: int, limit: int) -> Iterator[EntryRow]:
        """Yield up to `limit` rows that changed an account's posted balance, newest first.

        Rows are only read when they are needed, so a caller may stop early.
        """
        found = self._search(account, sequence, limit)
        return chain.from_iterable(rows_in(*each, entry_row_of) for each in found)

    def entries_after(self, account: int, after: int, until: int, limit: int) -> Iterator[EntryRow]:
        """Yield the first `limit` of those rows in (after, until], oldest first.

        The index is read newest first, so this advances in windows that it widens while they fit.
        """
        found: list[int] = []
        stride = limit
        while after < until and len(found) < limit:
            end = min(after + stride, until)
            window = self._sequences(account, end + 1, limit + 1, after)
            if len(window) > limit:
                stride = (end - after) // 2
            else:
                found += reversed(window)
                after, stride = end, 2 * stride
        return self._rows(found[:limit], entry_row_of)

    def posted_at(self, account: int, sequence: int) -> int:
        """Return an account's posted balance after a sequence, in minor units."""
        newest = self._sequences(account, sequence + 1, 1)
        return self._entry(newest[0]).balance_of(account) if newest else 0

    def held_at(self, account: int, sequence: int) -> int:
        """Return the amount on hold after a sequence, in minor units."""
        newest = self._sequences(HOLDS + account, sequence + 1, 1)
        if not newest:
            return 0
        row = self._row(newest[0])
        assert isinstance(row, StepRow | PostingsRow)
        return (row if isinstance(row, StepRow) else row.last_line(account)).held_minor

    def _settings_row(self, account: int, sequence: int) -> SettingsRow | None:
        newest = self._sequences(SETTINGS + account, sequence + 1, 1)
        if not newest:
            return None
        row = self._row(newest[0])
        assert isinstance(row, SettingsRow)
        return row

    def memo_at(self, account: int, sequence: int) -> str:
        """Return an account's memo as of a sequence."""
        row = self._settings_row(account, sequence)
        return "" if row is None else row.memo

    def settings_at(self, account: int, sequence: int) -> AccountSettings | None:
        """Return an account's settings as of a sequence; None if unchanged since it was opened."""
        row = self._settings_row(account, sequence)
        if row is None:
            return None
        return AccountSettings(
            row.owner,
            row.overdraft_limit_minor,
            AccountStatus(row.status),
            row.sequence,
            row.limits,
        )

    def was_owner(self, owner: str, account: int, opening: AccountSettings, sequence: int) -> bool:
        """Return whether a client owned an account at a sequence, given its opening settings."""
        # A rejection may be older than the account, and then it had no owner.
        settings = self.settings_at(account, sequence) or opening
        return settings.owner == owner and sequence > opening.sequence

    def owners(self, account: int, tip: int, limit: int) -> set[str]:
        """Return the owners in an account's newest `limit` changes of settings."""
        rows = self._rows(self._sequences(SETTINGS + account, tip + 1, limit)[::-1], row_of)
        return {row.owner for row in rows if isinstance(row, SettingsRow)}

    def has_changed(self, key: int, after: int, tip: int) -> bool:
        """Return whether there is a row under a key in (after, tip]. It reads only newer parts."""
        return after < tip and bool(self._sequences(key, tip + 1, 1, after))

    def changes(self, account: int, after: int, tip: int, limit: int) -> list[EntryRow] | None:
        """Return the rows in (after, tip] that changed an account's balance or holds.

        They are ordered oldest first. Return None if there are more than `limit`.
        """
        found = {
            sequence
            for key in (account, HOLDS + account)
            for sequence in self._sequences(key, tip + 1, limit + 1, after)
        }
        if len(found) > limit:
            return None
        return [*self._rows(sorted(found), entry_row_of)]

    def held_changes_before(
        self, account: int, sequence: int, limit: int
    ) -> Iterator[StepRow | PostingsRow]:
        """Yield up to `limit` rows that changed an account's amount on hold, newest first."""
        found = self._search(HOLDS + account, sequence, limit)
        rows = chain.from_iterable(rows_in(*each, row_of) for each in found)
        return cast("Iterator[StepRow | PostingsRow]", rows)

    def ended_hold(self, account_id: str, hold_id: str) -> PostingsRow | None:
        """Return the row that closed or rejected a hold, if there is one."""
        key = hold_key(account_id, hold_id)
        if (sequence := self._find_keys([key]).get(key)) is None:
            return None
        row = self._row(sequence)
        assert isinstance(row, PostingsRow)
        return row

    # --- transfers ---

    def outcome(self, key: IdempotencyKey) -> OutcomeRow | None:
        """Return the outcome of the transfer with this idempotency key, if it has one."""
        return next(iter(self.outcomes([key])), None)

    def outcomes(self, keys: Sequence[IdempotencyKey]) -> list[OutcomeRow]:
        """Return the outcomes for these idempotency keys, in order, skipping keys without one."""
        found = self._find_keys(keys)
        return [self._outcome(found[key]) for key in keys if key in found]

    def refunded(
        self, original: IdempotencyKey, pairs: Sequence[Pair]
    ) -> tuple[tuple[Pair, int], ...]:
        """Return each pair of a payment's accounts with what its payee has refunded so far."""
        found = self._find_keys([refunded_key(original, pair) for pair in pairs])
        totals: dict[Pair, int] = {}
        for row in self._rows(sorted({*found.values()}), row_of):  # a later total replaces one
            assert isinstance(row, PostingsRow)
            totals.update(row.refunded)
        return tuple((pair, totals.get(pair, 0)) for pair in pairs)

    def steps_until(self, newest: StepRow) -> list[StepRow]:
        """Return the payer's steps of a transfer, from its start to a given one."""
        rows = [newest]
        while rows[-1].previous_step:
            rows.append(self._step(rows[-1].previous_step))
        return rows[::-1]

    def credit_steps(self, key: IdempotencyKey) -> list[StepRow]:
        """Return the payee's steps of a transfer, oldest first."""
        found = self._find_keys([credit_key(*key, step) for step in CREDIT_STEPS])
        return [self._step(sequence) for sequence in sorted(found.values())]

    def outcomes_between(
        self, after: int, before: int, limit: int, skipped: Numbers
    ) -> list[OutcomeRow]:
        """Return the newest outcomes in (after, before), newest first, except for `skipped`."""
        found = np.array(self._sequences(OUTCOMES, before, limit + len(skipped), after), np.int64)
        wanted = found[~np.isin(found, skipped)][:limit].tolist()
        return cast("list[OutcomeRow]", [*self._rows(wanted[::-1], row_of)][::-1])

    def transfer_at(self, sequence: int) -> TransferRow:
        """Return the row of a debit into an outbox, or of a return."""
        row = self._row(sequence)
        assert isinstance(row, TransferRow)
        return row

    def settlement_of(self, debit: TransferRow, tip: int) -> SettlementRow:
        """Return the settlement that covers a debit. It must be at or before `tip`.

        This is an exponential search (Bentley and Yao, 1976), as the settlement is usually near.
        """
        low, high, stride = debit.sequence, tip, _FIRST_STRIDE  # it is in (low, high]
        while low < high:
            middle = min(low + stride, (low + high + 1) // 2)
            newest = self._sequences(SETTLEMENTS + debit.receiver, middle + 1, 1, low)
            row = self._row(newest[0]) if newest else None
            assert row is None or isinstance(row, SettlementRow)
            if row is None or row.last_debit < debit.sequence:
                low, stride = middle, 2 * stride
            elif row.first_debit > debit.sequence:
                high = row.sequence - 1
            else:
                return row
        raise CorruptFileError(f"no settlement of the debit at sequence {debit.sequence} is known")

    # --- time ---

    def time_of(self, sequence: int) -> int:
        """Return the time of a sequence between 1 and the tip, Unix ms."""
        return self._row(sequence).at_ms

    def sequence_at(self, at_ms: int, tip: int) -> int:
        """Return the last sequence at or before a time, 0 if there is none."""
        later = tip + 1
        for part in self.parts():
            first = part.first_after(at_ms)
            if first is not None:
                later = min(first, later)
            if first != part.first_sequence:
                break  # older parts have earlier times only
        return later - 1

    def totals_at(self, at_ms: int, tip: int, currency_count: int) -> list[Totals]:
        """Return the totals at a closed timestamp, for the currencies that were in use by then."""
        next_sequence = self.sequence_at(at_ms, tip) + 1
        assert next_sequence <= tip, "a later event has recorded the totals"
        totals: list[Totals] = []
        for number in range(currency_count):
            newest = self._sequences(TOTALS + number, next_sequence + 1, 1)
            if not newest:
                break  # currencies are numbered in order of first use
            totals.append(decode_totals(self._timestamp_row(newest[0]).totals[number]))
        return totals

    # --- internals ---

    def _timestamp_row(self, sequence: int) -> TimestampRow:
        """Return the row that precedes the first event of a timestamp, given that event."""
        before_ms = self.time_of(sequence) - 1
        for part in self.parts():
            if part.first_sequence <= sequence and isinstance(part, EventRows | Segment):
                found = part.row_after(before_ms)
                row = found if found is None or isinstance(found, Row) else row_of(found)
                if isinstance(row, TimestampRow) and row.sequence == sequence:
                    return row
        raise CorruptFileError(f"the timestamp row of sequence {sequence} is missing")

    def _sequences(self, key: int, before: int, count: int, after: int = 0) -> list[int]:
        """Return up to `count` sequences under `key` in (after, before), newest first."""
        return [each for _, found in self._search(key, before, count, after) for each in found]

    def _search(
        self, key: int, before: int, count: int, after: int = 0
    ) -> Iterator[tuple[Part, list[int]]]:
        """Yield the same as `_sequences` part by part, each part with its sequences."""
        for part in self.parts():
            first = part.first_sequence
            if first >= before:
                continue
            if found := part.sequences(key, after, before, count):
                yield part, found
                count -= len(found)
                before = found[-1]  # these rows may have moved to the next part
            if not count or first <= after + 1:
                break

    def _rows(self, sequences: list[int], decode: Callable[[StoredRow], _R]) -> Iterator[_R]:
        """Yield the rows with these ascending sequences, which come from an index."""
        found: list[Iterable[_R]] = []
        parts = self.parts()
        while sequences:
            if (part := next(parts, None)) is None:
                raise CorruptFileError(f"no row with the sequence {sequences[-1]} is known")
            at = bisect_left(sequences, part.first_sequence)
            if at < len(sequences):
                found.append(rows_in(part, sequences[at:], decode))
                sequences = sequences[:at]
        return chain.from_iterable(reversed(found))

    def _row(self, sequence: int) -> AnyRow:
        """Return the newest row up to a sequence."""
        for part in self._memtable.parts:
            if (row := part.until(sequence)) is not None:
                return row
        for segment in reversed(self._files.segments):
            if (stored := segment.until(sequence)) is not None:
                return row_of(stored)
        raise CorruptFileError(f"no row up to sequence {sequence} is known")

    def _entry(self, sequence: int) -> EntryRow:
        row = self._row(sequence)
        assert isinstance(row, EntryRow)
        return row

    def _step(self, sequence: int) -> StepRow:
        row = self._row(sequence)
        assert isinstance(row, StepRow)
        return row

    def _outcome(self, sequence: int) -> OutcomeRow:
        row = self._row(sequence)
        assert isinstance(row, OutcomeRow)
        return row

    def _find_keys(self, keys: Sequence[IdempotencyKey]) -> dict[IdempotencyKey, int]:
        """Return the sequences of those keys that have been used; the newest, if several."""
        wanted = self._by_fingerprint(keys)
        found: dict[IdempotencyKey, int] = {}
        for part in self._memtable.parts:
            found = part.find_keys(wanted) | found
        others = [fingerprint for fingerprint, key in wanted.items() if key not in found]
        for fingerprint, record in self._files.find(others).items():
            found[wanted[fingerprint]] = int.from_bytes(record[KEY_BYTES:], "big")
        return found

    def _by_fingerprint(self, keys: Sequence[IdempotencyKey]) -> dict[bytes, IdempotencyKey]:
        sums = self._memtable.fingerprints.of_keys(keys)
        return dict(zip(fingerprints_of(sums), keys, strict=True))


def rows_in(part: Part, sequences: list[int], decode: Callable[[StoredRow], _R]) -> Iterable[_R]:
    """Return a part's rows with these sorted sequences. `decode` must know their kinds."""
    if isinstance(part, Segment):
        return map(decode, part.rows_at(sequences))
    return cast("Iterable[_R]", part.rows_at(sequences))


def store(
    files: PartitionStore,
    parts: Sequence[AnyRows],
    chunks: Iterable[bytes],
    pause: Callable[[], object] = lambda: None,
) -> None:
    """Flush memtable parts along with a snapshot. Raises the same as `PartitionStore.store`.

    Rows of single events are slow to process, so `pause` is called between slices of them.
    """
    rows: list[Rows] = []
    entries = [NO_KEYS]
    for part in parts:
        if isinstance(part, EventRows):
            rows.append(part.stored_rows(pause))
            entries += part.index(), part.search_index(pause)
        else:
            rows += part.stored_rows()
            entries += part.index(), part.search_index()
    index = np.concatenate(entries, axis=1)
    del entries  # as large as the index
    records = np.concatenate([NO_RECORDS, *(part.records() for part in parts)])
    files.store(records, chunks, rows, index)
