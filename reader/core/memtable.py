"""The memtable of the reader's LSM tree: the newest rows, not yet flushed to disk.

Each batch is one part, as is each run of single events between two batches. All parts are flushed
together. Rows only ever move from here to a file, so a lookup in that order never misses one.
"""

from array import array
from bisect import bisect_left, bisect_right
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import chain
from operator import attrgetter
from typing import Final, TypeVar, cast

import numpy as np

from contracts.arrays import Numbers
from contracts.identifiers import IdempotencyKey
from infra.storage.rows import Rows
from infra.storage.segments import NO_KEYS, index_range, sequences_in, sorted_index
from reader.core.batch_rows import ColumnarRows
from reader.core.fingerprints import KeyFingerprints, Records, records_of
from reader.core.row_sizes import EVENT_BYTES, row_bytes
from reader.core.rows import OUTCOMES, SEARCH_TERMS, AnyRow, OutcomeRow
from reader.core.search_terms import row_terms

_sequence = attrgetter("sequence")
_time = attrgetter("at_ms")

_SLICE_ROWS: Final = 1_024
"""Rows that a flush handles between two pauses. They take about 5 ms."""

_T = TypeVar("_T")


class EventRows:
    """Rows of single events, with the lookup interface of `infra.storage.segments.Segment`."""

    __slots__ = ("_fingerprints", "_sequences", "_terms", "rows", "sequence_by_key", "sequences_of")

    def __init__(self, fingerprints: KeyFingerprints) -> None:
        self._fingerprints = fingerprints
        self.rows: list[AnyRow] = []
        self._sequences = array("q")
        """The rows' sequences, extended by `rows_at`. They are faster to search than the rows."""
        self._terms = 0, np.empty(0, np.int64)
        """How many outcomes a search has indexed so far, and their sorted index entries."""
        self.sequences_of: defaultdict[int, list[int]] = defaultdict(list)
        """Row key → sequences of its rows, ascending."""
        self.sequence_by_key: dict[IdempotencyKey, int] = {}
        """Idempotency key of an outcome or a credit step → its sequence."""

    @property
    def first_sequence(self) -> int:
        """Sequence of the first row."""
        return self.rows[0].sequence

    def until(self, sequence: int) -> AnyRow | None:
        """Return the newest row up to a sequence, None if all are later."""
        at = bisect_right(self.rows, sequence, key=_sequence)
        return self.rows[at - 1] if at else None

    def rows_at(self, sequences: Sequence[int]) -> list[AnyRow]:
        """Return the rows with these sequences, which the method `sequences` returned."""
        rows, known = self.rows, self._sequences
        if (count := len(known)) < len(rows):
            added = array("q", map(_sequence, rows[count:]))
            known[count : count + len(added)] = added  # another thread may have added them too
        return [rows[bisect_right(known, sequence) - 1] for sequence in sequences]

    def row_after(self, at_ms: int) -> AnyRow | None:
        """Return the first row after a time, None if there is none."""
        at = bisect_right(self.rows, at_ms, key=_time)
        return self.rows[at] if at < len(self.rows) else None

    def first_after(self, at_ms: int) -> int | None:
        """Return the sequence of the first row after a time, None if there is none."""
        row = self.row_after(at_ms)
        return None if row is None else row.sequence

    def sequences(self, key: int, after: int, before: int, count: int) -> list[int]:
        """Return up to `count` sequences under `key` in (after, before), newest first."""
        if key >= SEARCH_TERMS:
            low, high = index_range(key, self.first_sequence, after, before)
            return sequences_in(self._term_index(), low, high, count, self.first_sequence)
        if not (found := self.sequences_of.get(key)):
            return []
        end = bisect_left(found, before)
        return found[max(bisect_right(found, after), end - count) : end][::-1]

    def find_keys(self, wanted: Mapping[bytes, IdempotencyKey]) -> dict[IdempotencyKey, int]:
        """Return the sequences of the keys found here. `wanted` maps fingerprints to keys."""
        return {
            key: self.sequence_by_key[key] for key in wanted.values() if key in self.sequence_by_key
        }

    def _term_index(self) -> memoryview:
        """Index the outcomes since the last search, so that projecting them need not."""
        count, entries = self._terms
        if added := self.sequences_of.get(OUTCOMES, [])[count:]:
            new = sorted_index(self._terms_of(added), self.first_sequence)
            entries = np.sort(np.concatenate([entries, new]), kind="stable")  # merges two runs
            self._terms = count + len(added), entries
        return entries.data

    def _terms_of(self, outcomes: Sequence[int]) -> Numbers:
        return row_terms(self._fingerprints, cast("list[OutcomeRow]", self.rows_at(outcomes)))

    # --- flushing ---

    def stored_rows(self, pause: Callable[[], object]) -> Rows:
        """Return the rows to store. Iterating over them calls `pause` every few milliseconds."""
        return chain.from_iterable(_slices(self.rows, pause))

    def records(self) -> Records:
        """Return the on-disk records that map idempotency keys to sequences."""
        sequences = np.fromiter(self.sequence_by_key.values(), np.int64, len(self.sequence_by_key))
        return records_of(self._fingerprints.of_keys([*self.sequence_by_key]), sequences)

    def index(self) -> Numbers:
        """Return the index entries, shape (2, entries): row keys, then their sequences."""
        found = self.sequences_of
        counts = np.fromiter(map(len, found.values()), np.int64, len(found))
        keys = np.fromiter(found, np.int64, len(found)).repeat(counts)
        every = chain.from_iterable(found.values())
        return np.stack([keys, np.fromiter(every, np.int64, len(keys))])

    def search_index(self, pause: Callable[[], object]) -> Numbers:
        """Return the search terms' index entries in the same shape, pausing between slices."""
        outcomes = _slices(self.sequences_of.get(OUTCOMES, []), pause)
        return np.concatenate([NO_KEYS, *map(self._terms_of, outcomes)], axis=1)


def _slices(items: Sequence[_T], pause: Callable[[], object]) -> Iterator[Sequence[_T]]:
    for start in range(0, len(items), _SLICE_ROWS):
        if start:
            pause()
        yield items[start : start + _SLICE_ROWS]


AnyRows = EventRows | ColumnarRows


class Memtable:
    """The unflushed rows of one partition."""

    def __init__(self) -> None:
        self.fingerprints = KeyFingerprints()
        self.pending = EventRows(self.fingerprints)
        """The mutable part, which receives the rows of single events."""
        self.writing: Sequence[AnyRows] = ()
        """Parts that are being flushed."""
        self._closed: Sequence[AnyRows] = ()
        """Immutable parts, oldest first, starting with those that are being flushed."""
        self.new_bytes = 0
        """Estimated memory of the rows that were added since the last flush began."""

    @property
    def parts(self) -> Iterator[AnyRows]:
        """Yield the non-empty parts, newest first."""
        pending = self.pending
        if pending.rows:
            yield pending
        yield from reversed(self._closed)

    @property
    def part_count(self) -> int:
        """The number of parts, including the mutable one."""
        return len(self._closed) + 1

    def count_events(self, event_count: int, first_row: int) -> None:
        """Count the memory of a frame's events, whose rows begin at this index of `pending`."""
        size = sum(map(row_bytes, self.pending.rows[first_row:]))
        self.new_bytes += max(size, event_count * EVENT_BYTES)

    def add(self, part: ColumnarRows) -> None:
        """Append the rows of a batch."""
        self._close()
        self._closed = [*self._closed, part]
        self.new_bytes += part.size_bytes

    def begin_flush(self) -> Sequence[AnyRows]:
        """Seal and return all parts for a flush. Only one flush may be in progress."""
        assert not self.writing, "one flush at a time"
        self._close()
        self.writing = self._closed
        self.new_bytes = 0
        return self.writing

    def finish_flush(self) -> None:
        """Drop the flushed parts, which are now on disk."""
        self._closed = self._closed[len(self.writing) :]
        self.writing = ()

    def abort_flush(self) -> None:
        """Keep the parts of a failed flush for the next one."""
        self.writing = ()

    def _close(self) -> None:
        """Seal the mutable part and start a new one."""
        if self.pending.rows:
            self._closed = [*self._closed, self.pending]
            self.pending = EventRows(self.fingerprints)
