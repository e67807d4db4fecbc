"""Segments: immutable files that permanently store the rows of consecutive events.

A row can be looked up by sequence, by timestamp, or through a secondary index of integer keys such
as its account numbers. A segment holds:

    header    magic, level, and the sizes of the other parts
    rows      in sequence order, in groups (`infra.storage.rows`)
    index     sorted entries, each a key and a row's sequence packed into one integer
    groups    first sequence, first timestamp and offset of each group
    marks     sparse index: every 512th index entry

Tiered compaction merges eight adjacent segments of one level into one of the next level, so a
lookup searches few segments.
"""

import struct
from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import accumulate, chain, groupby, pairwise
from operator import attrgetter, itemgetter
from pathlib import Path
from typing import Final, NamedTuple

import numpy as np

from contracts.messages.batches import Numbers
from infra.storage.checked_file import CheckedFile, CorruptFileError, write_file
from infra.storage.rows import RowGroup, StoredRow, rows_in

KEYS_MAX: Final = 1 << 30
"""Exclusive upper limit of keys."""

_MAGIC: Final = b"rows\0\0\0\3"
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

_sequence: Final = itemgetter(1)
_time: Final = itemgetter(2)


class _Head(NamedTuple):
    level: int
    """Number of compactions that the segment's rows have been through."""
    first_sequence: int
    last_sequence: int
    row_bytes: int
    index_count: int
    group_count: int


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
        groups, index_count = self.head.group_count, self.head.index_count
        marks = -(-index_count // _MARK_DISTANCE)
        numbers = self._numbers(index_count, 3 * groups + marks)
        self.groups = numbers[: 3 * groups].reshape(3, groups)
        self.marks = numbers[3 * groups :]
        self._cached_group: tuple[int, Sequence[StoredRow]] = (-1, ())

    @property
    def memory_bytes(self) -> int:
        """Memory used by the sparse indexes."""
        return self.groups.nbytes + self.marks.nbytes

    def until(self, sequence: int) -> StoredRow | None:
        """Return the last row at or before a sequence, or None. Raise CorruptFileError."""
        if sequence < self.first_sequence:
            return None
        rows = self._group(int(np.searchsorted(self.groups[0], sequence, "right")) - 1)
        return rows[bisect_right(rows, sequence, key=_sequence) - 1]

    def row_after(self, at_ms: int) -> StoredRow | None:
        """Return the first row after `at_ms`, or None. Raise CorruptFileError."""
        group = int(np.searchsorted(self.groups[1], at_ms, "right"))
        if group:
            rows = self._group(group - 1)
            at = bisect_right(rows, at_ms, key=_time)
            if at < len(rows):
                return rows[at]
        return self._group(group)[0] if group < self.head.group_count else None

    def first_after(self, at_ms: int) -> int | None:
        """Return the sequence of the first row after `at_ms`, or None. Raise CorruptFileError."""
        if at_ms < self.groups[1][0]:
            return self.first_sequence  # without reading the file
        row = self.row_after(at_ms)
        return None if row is None else int(_sequence(row))

    def sequences(self, key: int, after: int, before: int, count: int) -> list[int]:
        """Return a key's newest `count` sequences strictly between `after` and `before`.

        The newest comes first. Raise CorruptFileError.
        """
        numbers = self.index(
            self._index_number(key, after + 1), self._index_number(key, before), count
        )
        newest_first: list[int] = (numbers[::-1] & _SEQUENCE_MASK).tolist()
        return [self.first_sequence + each for each in newest_first]

    def prefetch(self, sequences: Sequence[int]) -> None:
        """Start reading the rows with these sequences ahead, concurrently."""
        first, last = self.first_sequence, self.head.last_sequence
        here = np.array([each for each in sequences if first <= each <= last], np.int64)
        for group in set(np.searchsorted(self.groups[0], here, "right").tolist()):
            self.file.prefetch(*self._byte_range(group - 1))

    def index(self, low: int, high: int, count: int) -> Numbers:
        """Return the last `count` index entries in [low, high). Raise CorruptFileError."""
        end = int(np.searchsorted(self.marks, high)) * _MARK_DISTANCE
        first = (int(np.searchsorted(self.marks, low)) - 1) * _MARK_DISTANCE
        first = max(first, end - _MARK_DISTANCE - count, 0)
        numbers = self._numbers(first, min(end, self.head.index_count) - first)
        start, stop = np.searchsorted(numbers, (low, high))
        return numbers[max(start, stop - count) : stop]

    def row_bytes(self) -> Iterator[bytes]:
        """Yield the encoded rows in chunks. Raise CorruptFileError."""
        for at in range(_HEAD.size, self._index_at, _PART_BYTES):
            yield self.file.read(at, min(_PART_BYTES, self._index_at - at))

    def _group(self, number: int) -> Sequence[StoredRow]:
        known, rows = self._cached_group
        if known != number:
            rows = rows_in(self.file.read(*self._byte_range(number)))
            self._cached_group = (number, rows)
        return rows

    def _byte_range(self, group: int) -> tuple[int, int]:
        """Return the offset of a group in the file, and its size."""
        start, *end = self.groups[2][group : group + 2].tolist()
        return _HEAD.size + start, (*end, self.head.row_bytes)[0] - start

    def _index_number(self, key: int, sequence: int) -> int:
        """Pack a key and a sequence into an index entry."""
        distance = min(max(sequence - self.first_sequence, 0), _SEQUENCE_MASK)
        return key << _KEY_SHIFT | distance

    def _numbers(self, first: int, count: int) -> Numbers:
        """Read `count` int64 values. `first` is counted from the start of the index."""
        at = self._index_at + first * _NUMBER_BYTES
        return np.frombuffer(self.file.read(at, max(count, 0) * _NUMBER_BYTES), np.int64)


def write_segment(path: Path, groups: Iterable[RowGroup], index: Numbers) -> Segment:
    """Write one or more row groups, in sequence order, as a new segment.

    `index` has shape (2, n): keys, and the sequence of a row for each key, in any order.
    """
    firsts, times, lasts, rows = zip(*groups, strict=True)
    starts = [0, *accumulate(map(len, rows))]
    keys, sequences = index
    numbers = keys << _KEY_SHIFT | (sequences - firsts[0])
    numbers.sort()  # unlike Python's sort, NumPy's releases the GIL
    head = _Head(0, firsts[0], lasts[-1], starts[-1], len(numbers), len(rows))
    return _write(path, head, rows, [numbers], np.array([firsts, times, starts[:-1]], np.int64))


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
        group_count=sum(head.group_count for head in heads),
    )
    groups = np.concatenate(
        [
            segment.groups + np.array([[0], [0], [start]])
            for segment, start in zip(segments, starts, strict=False)
        ],
        axis=1,
    )

    def rows() -> Iterator[bytes]:
        for part in chain.from_iterable(segment.row_bytes() for segment in segments):
            check_interrupt()
            yield part

    return _write(path, head, rows(), _merged_index(segments, check_interrupt), groups)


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
        parts = [
            segment.index(low - shift, high - shift, segment.head.index_count) + shift
            for segment, shift in shifted
        ]
        yield np.sort(np.concatenate(parts))


def _write(
    path: Path, head: _Head, rows: Iterable[bytes], index: Iterable[Numbers], groups: Numbers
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
        yield groups.tobytes()
        yield from (each.tobytes() for each in marks)

    write_file(path, content())
    return Segment(path)
