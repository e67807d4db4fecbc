"""Remembers ids for ever: records in sorted files ("runs"), with a small filter in memory.

A record begins with a fingerprint of 16 random bytes, by which it is found. A run consists of

    head      magic, number of records, and their size
    records   sorted
    filter    22 bits for each record, which tell of most other ids that they are not here
    firsts    the beginning of each 32nd record

Runs never change. Eight runs of like size are merged into one, so few must be searched. New records
are kept in memory until they are written as a run.
"""

import struct
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Final

import numpy as np
from numpy.typing import NDArray

from infra.storage.checked_file import CheckedFile, CorruptFileError, write_file
from infra.storage.fingerprint_table import FingerprintTable

KEY_BYTES: Final = 16
NAME: Final = np.dtype(f"V{KEY_BYTES}")

_HEAD: Final = struct.Struct("<8sQQ")
_MAGIC: Final = b"ids\0\0\0\0\4"
_GROUP_RECORDS: Final = 32
_FILTER_BITS: Final = 22
_WORD_BYTES: Final = 8
_MERGED_RUNS: Final = 8
_PART_RECORDS: Final = 65_536
"""Records that are merged at a time. It bounds the memory for merging."""

Records = NDArray[np.uint8]
"""A row of bytes for each record."""
Keys = NDArray[np.uint64]
"""The first 8 bytes of names as numbers, in the same order."""
Names = Sequence[bytes] | NDArray[np.void]

_HALF: Final = np.uint64(32)
_ONE: Final = np.uint64(1)
_BIT_PLACES: Final = np.arange(0, 30, 6, dtype=np.uint64)[:, None]
_BIT_MASK: Final = np.uint64(63)


class Memtable:
    """Records in memory, all with different names."""

    def __init__(self, width: int) -> None:
        self._width = width
        self._records, self._numbers = bytearray(), FingerprintTable()

    def __len__(self) -> int:
        return len(self._records) // self._width

    @property
    def all(self) -> Records:
        """All records. While this view is in use, none can be added."""
        return _rows(self._records, self._width)

    def add(self, records: Records) -> None:
        """Add records with new names."""
        self._records += records.tobytes()
        self._numbers.add(records[:, :KEY_BYTES])

    def clear(self) -> None:
        """Forget all records. Views of them stay valid."""
        self._records = bytearray()
        self._numbers.clear()

    def find(self, names: Names) -> dict[bytes, bytes]:
        """Return the records of those names that are here."""
        if not self._records or not len(names):
            return {}
        numbers = self._numbers.find(np.array(names, NAME))
        return by_name(self.all[numbers[numbers >= 0]])


class Run:
    """One immutable file of records."""

    def __init__(self, path: Path) -> None:
        """Open a file. Raise Damaged."""
        self.file = CheckedFile(path)
        magic, self.count, self.width = _HEAD.unpack(self.file.read(0, _HEAD.size))
        if magic != _MAGIC:
            raise CorruptFileError(f"{path} holds no ids")
        at = _HEAD.size + self.count * self.width
        words, groups = _word_count(self.count), -(-self.count // _GROUP_RECORDS)
        numbers = np.empty(words + groups, np.uint64)
        for some in _pieces(numbers):
            some[:] = np.frombuffer(self.file.read(at, some.nbytes), np.uint64)
            at += some.nbytes
        self.filter, self._firsts = numbers[:words], numbers[words:]

    @property
    def memory_bytes(self) -> int:
        """Size of the filter and the index."""
        return self.filter.nbytes + self._firsts.nbytes

    def records(self, names: Sequence[bytes], keys: Keys) -> Iterator[tuple[bytes, bytes]]:
        """Yield those of the names that are here, with their records. Raise Damaged."""
        known, records = (0, 0), b""
        for groups, name in sorted(zip(self._groups(keys, keys), names, strict=True)):
            if groups != known:  # of thousands of names, many are in the same groups
                known, records = groups, self._read(*groups)
            at = records.find(name)
            while at % self.width and at >= 0:  # the bytes of two records may look like a name
                at = records.find(name, at + 1)
            if at >= 0:
                yield name, records[at : at + self.width]

    def between(self, low: int, high: int) -> Records:
        """Return the records with keys from low to high, in their order. Raise Damaged."""
        lowest, highest = np.array([[low], [high]], np.uint64)
        (groups,) = self._groups(lowest, highest)
        records = _rows(self._read(*groups), self.width)
        keys = _keys(records)
        chosen: Records = records[(keys >= lowest) & (keys <= highest)]
        return chosen

    def _groups(self, low: Keys, high: Keys) -> Iterator[tuple[int, int]]:
        """Yield where the groups begin and end that may have keys from low to high."""
        firsts = np.maximum(self._firsts.searchsorted(low) - 1, 0)
        return zip(firsts.tolist(), self._firsts.searchsorted(high, "right").tolist(), strict=True)

    def _read(self, first_group: int, end_group: int) -> bytes:
        first = first_group * _GROUP_RECORDS
        count = min(end_group * _GROUP_RECORDS, self.count) - first
        return self.file.read(_HEAD.size + first * self.width, max(count, 0) * self.width)


def find(runs: Collection[Run], names: Names) -> dict[bytes, bytes]:
    """Return the records of those names that have one in any of the runs. Raise Damaged."""
    found: dict[bytes, bytes] = {}
    if not runs or not len(names):
        return found
    names = np.array(names, NAME)
    keys = names.view(">u8")[::2].astype(np.uint64)
    order = np.argsort(keys)  # neighbours are together in the filters, too
    bits = _bits(keys[order])
    # For all runs at once, because a call of NumPy takes as long as the search for several names.
    word_counts = np.array([[len(each.filter)] for each in runs], np.uint64)
    for each, words in zip(runs, _words(keys[order], word_counts), strict=True):
        may_be_there = order[each.filter[words] & bits == bits]
        if len(may_be_there):
            found.update(each.records(names[may_be_there].tolist(), keys[may_be_there]))
    return found


def by_name(records: Records) -> dict[bytes, bytes]:
    """Return records by their names."""
    return {row[:KEY_BYTES].tobytes(): row.tobytes() for row in records}


def write_run(path: Path, records: Records) -> Run:
    """Write records, in any order, as a new run."""
    return _write(path, [_sorted(records)], *records.shape)


def due_for_compaction(runs: Iterable[Run]) -> list[Run]:
    """Return runs of like size that should become one, none if there are too few."""
    of_size = defaultdict(list)
    for run in runs:
        of_size[run.count.bit_length() // 3].append(run)
    return next((alike for alike in of_size.values() if len(alike) >= _MERGED_RUNS), [])


def merge(path: Path, runs: Sequence[Run], go_on: Callable[[], None]) -> Run:
    """Write the records of several runs as one.

    This may take minutes, so `go_on` is called many times a second. It may raise something to end
    the work. Raise Damaged.
    """
    return _write(path, _merged(runs, go_on), sum(run.count for run in runs), runs[0].width)


def _write(path: Path, parts: Iterable[Records], count: int, width: int) -> Run:
    """Write sorted records, which come in sorted parts."""

    def content() -> Iterator[bytes]:
        words = np.zeros(_word_count(count), np.uint64)
        yield _HEAD.pack(_MAGIC, count, width)
        firsts, before = [], 0
        for records in parts:
            keys = _keys(records)
            _fill(words, keys)
            firsts.append(keys[-before % _GROUP_RECORDS :: _GROUP_RECORDS].copy())
            before += len(records)
            yield records.tobytes()
        assert before == count, "every record is written once"
        yield from (some.tobytes() for some in _pieces(words))
        yield from (each.tobytes() for each in firsts)

    write_file(path, content())
    return Run(path)


def _merged(runs: Sequence[Run], go_on: Callable[[], None]) -> Iterator[Records]:
    """Yield the records of several runs in order."""
    parts = sum(run.count for run in runs) // _PART_RECORDS + 1
    for low, end in pairwise(number * 2**64 // parts for number in range(parts + 1)):
        go_on()
        yield _sorted(np.concatenate([run.between(low, end - 1) for run in runs]))


def _pieces(numbers: Keys) -> Iterator[Keys]:
    """Yield views of parts, because a copy of a filter may not fit into the memory."""
    for at in range(0, len(numbers), _PART_RECORDS):
        yield numbers[at : at + _PART_RECORDS]


def _rows(records: bytes | bytearray, width: int) -> Records:
    return np.frombuffer(records, np.uint8).reshape(-1, width)


def _sorted(records: Records) -> Records:
    return records.take(np.argsort(_keys(records)), axis=0)


def _keys(records: Records) -> Keys:
    whole = np.ascontiguousarray(records)
    return np.ndarray(len(whole), ">u8", whole, strides=whole.strides[:1]).astype(np.uint64)


# --- the filter: each record sets 5 bits of one word ---


def _word_count(records: int) -> int:
    return records * _FILTER_BITS // 64 + 1


def _words(keys: Keys, word_count: Keys) -> NDArray[np.int64]:
    """Return the place of each key's word. Sorted keys have sorted places."""
    return ((keys >> _HALF) * word_count >> _HALF).view(np.int64)


def _bits(keys: Keys) -> Keys:
    bits: Keys = np.bitwise_or.reduce(_ONE << (keys >> _BIT_PLACES & _BIT_MASK), axis=0)
    return bits


def _fill(words: Keys, keys: Keys) -> None:
    """Set the bits of sorted keys."""
    if len(keys):
        places = _words(keys, np.array([len(words)], np.uint64))
        starts = np.flatnonzero(np.diff(places, prepend=-1))
        words[places[starts]] |= np.bitwise_or.reduceat(_bits(keys), starts)
