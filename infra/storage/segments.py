"""Remembers rows for ever: files ("segments") with the rows of consecutive events.

A row is found by its sequence or its time. It can also be found under keys, such as
the numbers of its accounts. A segment consists of

    head      magic, level, and the sizes of the other parts
    rows      in their order, in groups (`infra.storage.rows`)
    index     key and sequence of every row under a key, as one sorted number
    groups    first sequence, first time and offset of each group
    marks     each 512th number of the index

Segments never change. Eight neighbours of one level are merged into one of the next level, so few
must be searched.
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
"""Keys are below this number."""

_MAGIC: Final = b"rows\0\0\0\3"
_HEAD: Final = struct.Struct("<8s6q")
_NUMBER_BYTES: Final = 8
_MARK_DISTANCE: Final = 512
_KEY_SHIFT: Final = 32
_SEQUENCE_MASK: Final = (1 << _KEY_SHIFT) - 1
_MERGED_SEGMENTS: Final = 8
_MERGED_EVENTS_MAX: Final = 1 << 26
"""Merged segments cover fewer events than this, so that a merge takes a minute at most."""
_PART_MARKS: Final = 128
"""Marks between which indexes are merged at a time. It bounds the memory for merging."""
_PART_BYTES: Final = 1 << 20
"""Bytes of rows that are copied at a time."""


NO_KEYS: Final = np.empty((2, 0), np.int64)
"""Index of rows that are found by their sequence alone."""

_sequence: Final = itemgetter(1)
_time: Final = itemgetter(2)


class _Head(NamedTuple):
    level: int
    """Number of merges that made the segment."""
    first_sequence: int
    last_sequence: int
    row_bytes: int
    index_count: int
    group_count: int


class Segment:
    """One immutable file of rows. Several threads may read it."""

    def __init__(self, path: Path) -> None:
        """Open a file. Raise Damaged."""
        self.file = CheckedFile(path)
        magic, *head = _HEAD.unpack(self.file.read(0, _HEAD.size))
        if magic != _MAGIC:
            raise CorruptFileError(f"{path} holds no rows")
        self.head = _Head(*head)
        self.first_sequence = self.head.first_sequence
        self._index_at = _HEAD.size + self.head.row_bytes
        groups, index_count = self.head.group_count, self.head.index_count
        marks = -(-index_count // _MARK_DISTANCE)
        numbers = self._numbers(index_count, 3 * groups + marks)
        self.groups = numbers[: 3 * groups].reshape(3, groups)
        self.marks = numbers[3 * groups :]
        self._newest_group: tuple[int, Sequence[StoredRow]] = (-1, ())

    @property
    def memory_bytes(self) -> int:
        """Size of the index."""
        return self.groups.nbytes + self.marks.nbytes

    def until(self, sequence: int) -> StoredRow | None:
        """Return the newest row up to a sequence, None if all are later. Raise Damaged."""
        if sequence < self.first_sequence:
            return None
        rows = self._group(int(np.searchsorted(self.groups[0], sequence, "right")) - 1)
        return rows[bisect_right(rows, sequence, key=_sequence) - 1]

    def first_after(self, at_ms: int) -> int | None:
        """Return the sequence of the first row after a time, if there is one. Raise Damaged."""
        group = int(np.searchsorted(self.groups[1], at_ms, "right"))
        if group:
            rows = self._group(group - 1)
            at = bisect_right(rows, at_ms, key=_time)
            if at < len(rows):
                return int(_sequence(rows[at]))
        return int(self.groups[0][group]) if group < self.head.group_count else None

    def sequences(self, key: int, after: int, before: int, count: int) -> list[int]:
        """Return the newest sequences under a key between two others, the newest first.

        There are `count` at most. Raise Damaged.
        """
        numbers = self.index(
            self._index_number(key, after + 1), self._index_number(key, before), count
        )
        newest_first: list[int] = (numbers[::-1] & _SEQUENCE_MASK).tolist()
        return [self.first_sequence + each for each in newest_first]

    def prefetch(self, sequences: Sequence[int]) -> None:
        """Let the disk read the rows of some sequences ahead, all at the same time."""
        first, last = self.first_sequence, self.head.last_sequence
        here = np.array([each for each in sequences if first <= each <= last], np.int64)
        for group in set(np.searchsorted(self.groups[0], here, "right").tolist()):
            self.file.prefetch(*self._byte_range(group - 1))

    def index(self, low: int, high: int, count: int) -> Numbers:
        """Return the last `count` numbers of the index from low to before high. Raise Damaged."""
        end = int(np.searchsorted(self.marks, high)) * _MARK_DISTANCE
        first = (int(np.searchsorted(self.marks, low)) - 1) * _MARK_DISTANCE
        first = max(first, end - _MARK_DISTANCE - count, 0)
        numbers = self._numbers(first, min(end, self.head.index_count) - first)
        start, stop = np.searchsorted(numbers, (low, high))
        return numbers[max(start, stop - count) : stop]

    def row_bytes(self) -> Iterator[bytes]:
        """Yield the rows as they are in the file. Raise Damaged."""
        for at in range(_HEAD.size, self._index_at, _PART_BYTES):
            yield self.file.read(at, min(_PART_BYTES, self._index_at - at))

    def _group(self, number: int) -> Sequence[StoredRow]:
        known, rows = self._newest_group
        if known != number:
            rows = rows_in(self.file.read(*self._byte_range(number)))
            self._newest_group = (number, rows)
        return rows

    def _byte_range(self, group: int) -> tuple[int, int]:
        """Return the offset of a group in the file, and its size."""
        start, *end = self.groups[2][group : group + 2].tolist()
        return _HEAD.size + start, (*end, self.head.row_bytes)[0] - start

    def _index_number(self, key: int, sequence: int) -> int:
        """Return the number that the index has for a key and a sequence."""
        distance = min(max(sequence - self.first_sequence, 0), _SEQUENCE_MASK)
        return key << _KEY_SHIFT | distance

    def _numbers(self, first: int, count: int) -> Numbers:
        """Return numbers of the file, counted from the beginning of the index."""
        at = self._index_at + first * _NUMBER_BYTES
        return np.frombuffer(self.file.read(at, max(count, 0) * _NUMBER_BYTES), np.int64)


def write_segment(path: Path, groups: Iterable[RowGroup], index: Numbers) -> Segment:
    """Write rows in their order as a new segment. There is at least one.

    `index` holds keys, and the sequence of a row under each, in any order.
    """
    firsts, times, lasts, rows = zip(*groups, strict=True)
    starts = [0, *accumulate(map(len, rows))]
    keys, sequences = index
    numbers = keys << _KEY_SHIFT | (sequences - firsts[0])
    numbers.sort()  # unlike Python, NumPy lets other threads run while it sorts
    head = _Head(0, firsts[0], lasts[-1], starts[-1], len(numbers), len(rows))
    return _write(path, head, rows, [numbers], np.array([firsts, times, starts[:-1]], np.int64))


def due_for_compaction(segments: Iterable[Segment]) -> Sequence[Segment]:
    """Return neighbours of one level that should become one, none if there are too few."""
    for _, alike in groupby(segments, attrgetter("head.level")):
        oldest = list(alike)[:_MERGED_SEGMENTS]
        events = oldest[-1].head.last_sequence - oldest[0].first_sequence
        if len(oldest) == _MERGED_SEGMENTS and events < _MERGED_EVENTS_MAX:
            return oldest
    return []


def merge(path: Path, segments: Sequence[Segment], go_on: Callable[[], None]) -> Segment:
    """Write the rows of neighbours as one segment.

    This may take a minute, so `go_on` is called many times a second. It may raise something to end
    the work. Raise Damaged.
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
            go_on()
            yield part

    return _write(path, head, rows(), _merged_index(segments, go_on), groups)


def _merged_index(segments: Sequence[Segment], go_on: Callable[[], None]) -> Iterator[Numbers]:
    """Yield the merged index of neighbours. It counts from the sequence of the first one."""
    shifts = [segment.first_sequence - segments[0].first_sequence for segment in segments]
    shifted = list(zip(segments, shifts, strict=True))
    marks = np.sort(np.concatenate([segment.marks + shift for segment, shift in shifted]))
    bounds = [0, *marks[_PART_MARKS::_PART_MARKS].tolist(), KEYS_MAX << _KEY_SHIFT]
    for low, high in pairwise(bounds):
        go_on()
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
        assert before == head.index_count, "every number is written once"
        yield groups.tobytes()
        yield from (each.tobytes() for each in marks)

    write_file(path, content())
    return Segment(path)
