"""Segments: immutable files that permanently store the rows of consecutive events.

A row can be looked up by sequence, by timestamp, or through a secondary index of integer keys such
as its account numbers and search terms. A segment holds:

    header    magic, level, and the sizes of the other parts
    rows      in sequence order, in granules (`infra.storage.rows`)
    index     sorted entries, each a key and a row's sequence packed into one integer
    granules  first sequence, first timestamp and offset of each granule
    marks     sparse index: every 512th index entry

Tiered compaction merges eight adjacent segments of one level into one of the next level, so a
lookup searches few segments.
"""

import struct
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import accumulate, chain, groupby, pairwise
from operator import attrgetter
from pathlib import Path
from typing import Final, NamedTuple

import numpy as np

from contracts.arrays import Numbers
from infra.storage.checked_file import CONTENT_BYTES, CheckedFile, CorruptFileError, write_file
from infra.storage.rows import RowGranules, Rows, StoredRow, first_row, row_after, row_until

KEYS_MAX: Final = 1 << 31
"""Exclusive upper limit of keys."""

_MAGIC: Final = b"rows\0\0\0\3"
"""A different magic counts as corruption. The tag of the reader's `State` versions the rows."""
_HEAD: Final = struct.Struct("<8s6q")
_NUMBER_BYTES: Final = 8
_MARK_DISTANCE: Final = 512
_KEY_SHIFT: Final = 32
_SEQUENCE_MASK: Final = (1 << _KEY_SHIFT) - 1
_MERGED_SEGMENTS: Final = 8
_MERGED_EVENTS_MAX: Final = 1 << 26
"""A compacted segment covers fewer events than this, so a compaction takes at most a minute."""
_PART_MARKS: Final = 128
"""Marks' worth of index merged at a time, which bounds the memory that a compaction uses."""
_PART_BYTES: Final = 1 << 20
"""Bytes of rows that are copied at a time."""


NO_KEYS: Final = np.empty((2, 0), np.int64)
"""The empty index, for rows that are looked up by sequence only."""


class _Head(NamedTuple):
    level: int
    """Number of compactions that the segment's rows have been through."""
    first_sequence: int
    last_sequence: int
    row_bytes: int
    index_count: int
    granule_count: int


class Segment:
    """One immutable file of rows. Thread-safe."""

    def __init__(self, path: Path) -> None:
        """Open a segment and load its sparse indexes. Raise CorruptFileError."""
        self.file = CheckedFile(path)
        magic, *head = _HEAD.unpack(self.file.read(0, _HEAD.size))
        if magic != _MAGIC:
            raise CorruptFileError(f"{path} is not a segment")
        self.head = _Head(*head)
        self.first_sequence = self.head.first_sequence
        self._index_at = _HEAD.size + self.head.row_bytes
        granules, index_count = self.head.granule_count, self.head.index_count
        marks = -(-index_count // _MARK_DISTANCE)
        numbers = self._numbers(index_count, 3 * granules + marks)
        self.granules = numbers[: 3 * granules].reshape(3, granules)
        self.marks = numbers[3 * granules :]
        # Single numbers are read from a memoryview several times as fast as from an array.
        self._firsts, self._times, _ = (each.data for each in self.granules)
        self._starts = (_HEAD.size + np.append(self.granules[2], self.head.row_bytes)).data
        """Where each granule starts in the file, and where the last one ends."""
        self._marks = self.marks.data

    @property
    def memory_bytes(self) -> int:
        """Memory used by the sparse indexes."""
        return self.granules.nbytes + self._starts.nbytes + self.marks.nbytes

    def until(self, sequence: int) -> StoredRow | None:
        """Return the last row at or before a sequence, or None. Raise CorruptFileError."""
        return None if sequence < self.first_sequence else next(self.rows_at([sequence]))

    def rows_at(self, sequences: Sequence[int]) -> Iterator[StoredRow]:
        """Yield the last row at or before each sequence. Raise CorruptFileError.

        The sequences are sorted in either direction, and none precedes the segment. A row is only
        read when it is needed, and neighbours share a read.
        """
        firsts, times, starts = self._firsts, self._times, self._starts
        numbers = [bisect_right(firsts, sequence) - 1 for sequence in sequences]
        offsets = [starts[number] for number in numbers]
        blocks = self.file.blocks_at(offsets)
        for sequence, number, at, block in zip(sequences, numbers, offsets, blocks, strict=True):
            start = at % CONTENT_BYTES
            if start + starts[number + 1] - at <= CONTENT_BYTES:
                yield row_until(block, start, firsts[number], times[number], sequence)
            else:
                yield row_until(self._granule(number), 0, firsts[number], times[number], sequence)

    def row_after(self, at_ms: int) -> StoredRow | None:
        """Return the first row after `at_ms`, or None. Raise CorruptFileError."""
        number = bisect_right(self._times, at_ms)
        if number and (found := row_after(self._granule(number - 1), at_ms)):
            return found[1]
        if number == self.head.granule_count:
            return None
        return first_row(self._granule(number), self._firsts[number], self._times[number])

    def first_after(self, at_ms: int) -> int | None:
        """Return the sequence of the first row after `at_ms`, or None. Raise CorruptFileError."""
        number = bisect_right(self._times, at_ms)
        if number and (found := row_after(self._granule(number - 1), at_ms)):
            return found[0]
        return self._firsts[number] if number < self.head.granule_count else None

    def sequences(self, key: int, after: int, before: int, count: int) -> list[int]:
        """Return a key's newest `count` sequences strictly between `after` and `before`.

        The newest comes first. Raise CorruptFileError.
        """
        low, high = index_range(key, self.first_sequence, after, before)
        return sequences_in(self._around(low, high, count), low, high, count, self.first_sequence)

    def index(self, low: int, high: int) -> Numbers:
        """Return the index entries in [low, high). Raise CorruptFileError."""
        entries = self._around(low, high, self.head.index_count)
        return np.asarray(entries[bisect_left(entries, low) : bisect_left(entries, high)])

    def row_bytes(self) -> Iterator[bytes]:
        """Yield the encoded rows in chunks. Raise CorruptFileError."""
        for at in range(_HEAD.size, self._index_at, _PART_BYTES):
            yield self.file.read(at, min(_PART_BYTES, self._index_at - at))

    def _around(self, low: int, high: int, count: int) -> memoryview:
        """Read a part of the index that includes the last `count` entries in [low, high)."""
        end = bisect_left(self._marks, high) * _MARK_DISTANCE
        first = (bisect_left(self._marks, low) - 1) * _MARK_DISTANCE
        first = max(first, end - _MARK_DISTANCE - count, 0)
        size = max(min(end, self.head.index_count) - first, 0) * _NUMBER_BYTES
        return memoryview(self.file.read(self._index_at + first * _NUMBER_BYTES, size)).cast("q")

    def _granule(self, number: int) -> bytes:
        start = self._starts[number]
        return self.file.read(start, self._starts[number + 1] - start)

    def _numbers(self, first: int, count: int) -> Numbers:
        """Read `count` int64 values. `first` is counted from the start of the index."""
        at = self._index_at + first * _NUMBER_BYTES
        return np.frombuffer(self.file.read(at, max(count, 0) * _NUMBER_BYTES), np.int64)


def sorted_index(index: Numbers, first_sequence: int) -> Numbers:
    """Pack keys and sequences, shape (2, n), into sorted index entries."""
    keys, sequences = index
    entries: Numbers = keys << _KEY_SHIFT | (sequences - first_sequence)
    entries.sort()  # unlike Python's sort, NumPy's releases the GIL
    return entries


def index_range(key: int, first_sequence: int, after: int, before: int) -> tuple[int, int]:
    """Return the bounds [low, high) of a key's index entries in (after, before)."""
    zero = key << _KEY_SHIFT
    return zero + _distance(after + 1 - first_sequence), zero + _distance(before - first_sequence)


def _distance(events: int) -> int:
    """Clamp a distance between sequences to what an index entry can hold."""
    return 0 if events < 0 else min(events, _SEQUENCE_MASK)


def sequences_in(
    entries: memoryview, low: int, high: int, count: int, first_sequence: int
) -> list[int]:
    """Return the sequences in the last `count` index entries in [low, high), newest first."""
    stop = bisect_left(entries, high)
    if not stop or entries[stop - 1] < low:
        return []  # as in most parts of a long history
    start = bisect_left(entries, low, max(stop - count, 0), stop)
    return [first_sequence + (each & _SEQUENCE_MASK) for each in entries[start:stop][::-1].tolist()]


def write_segment(path: Path, rows: Iterable[Rows], index: Numbers) -> Segment:
    """Write one or more rows, in sequence order, as a new segment.

    `index` has shape (2, n): keys, and the sequence of a row for each key, in any order.
    """
    granules = RowGranules(_HEAD.size)
    for each in rows:
        granules.add(each)
    granules.finish()
    positions = np.array(granules.positions, np.int64).T
    first, granule_count = granules.positions[0][0], len(granules.positions)
    numbers = sorted_index(index, first)
    head = _Head(0, first, granules.last_sequence, granules.size, len(numbers), granule_count)
    return _write(path, head, granules.data, [numbers], positions)


def due_for_compaction(segments: Iterable[Segment]) -> Sequence[Segment]:
    """Return adjacent segments of one level to compact, or nothing if no compaction is due."""
    for _, same_level in groupby(segments, attrgetter("head.level")):
        oldest = list(same_level)[:_MERGED_SEGMENTS]
        events = oldest[-1].head.last_sequence - oldest[0].first_sequence
        if len(oldest) == _MERGED_SEGMENTS and events < _MERGED_EVENTS_MAX:
            return oldest
    return []


def merge(path: Path, segments: Sequence[Segment], check_interrupt: Callable[[], None]) -> Segment:
    """Compact adjacent segments into a new one. Raise CorruptFileError.

    This can take a minute, so `check_interrupt` is called many times a second. It may raise to
    abort the compaction.
    """
    heads = [segment.head for segment in segments]
    starts = [0, *accumulate(head.row_bytes for head in heads)]
    head = _Head(
        level=heads[0].level + 1,
        first_sequence=heads[0].first_sequence,
        last_sequence=heads[-1].last_sequence,
        row_bytes=starts[-1],
        index_count=sum(head.index_count for head in heads),
        granule_count=sum(head.granule_count for head in heads),
    )
    granules = np.concatenate(
        [
            segment.granules + np.array([[0], [0], [start]])
            for segment, start in zip(segments, starts, strict=False)
        ],
        axis=1,
    )

    def rows() -> Iterator[bytes]:
        for part in chain.from_iterable(segment.row_bytes() for segment in segments):
            check_interrupt()
            yield part

    return _write(path, head, rows(), _merged_index(segments, check_interrupt), granules)


def _merged_index(
    segments: Sequence[Segment], check_interrupt: Callable[[], None]
) -> Iterator[Numbers]:
    """Yield the merged index of adjacent segments, rebased on the first one's first sequence."""
    shifts = [segment.first_sequence - segments[0].first_sequence for segment in segments]
    shifted = list(zip(segments, shifts, strict=True))
    marks = np.sort(np.concatenate([segment.marks + shift for segment, shift in shifted]))
    bounds = [0, *marks[_PART_MARKS::_PART_MARKS].tolist(), KEYS_MAX << _KEY_SHIFT]
    for low, high in pairwise(bounds):
        check_interrupt()
        parts = [segment.index(low - shift, high - shift) + shift for segment, shift in shifted]
        yield np.sort(np.concatenate(parts))


def _write(
    path: Path, head: _Head, rows: Iterable[bytes], index: Iterable[Numbers], granules: Numbers
) -> Segment:
    def content() -> Iterator[bytes]:
        yield _HEAD.pack(_MAGIC, *head)
        yield from rows
        marks, before = [], 0
        for part in index:
            marks.append(part[-before % _MARK_DISTANCE :: _MARK_DISTANCE].copy())
            before += len(part)
            yield part.tobytes()
        assert before == head.index_count, "every index entry is written once"
        yield granules.tobytes()
        yield from (each.tobytes() for each in marks)

    write_file(path, content())
    return Segment(path)
