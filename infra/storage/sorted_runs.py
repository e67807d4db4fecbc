"""The LSM tree that stores transfer ids permanently: a memtable, and sorted runs on disk.

Records have a fixed width and begin with their key, a 16-byte random fingerprint. A run holds:

    header       magic, record count and record width
    records      sorted by the first 8 bytes of their fingerprints
    filter       blocked Bloom filter, 22 bits per key (Putze, Sanders and Singler, 2007)
    fence keys   sparse index: the first 8 bytes of every 32nd record

Runs are immutable, and only their filters and fence keys stay in memory. Size-tiered compaction
merges eight runs of similar size into one, so a lookup searches few runs.

Few keys have several records: those of totals that only grow. A lookup returns the greatest.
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
from infra.storage.fingerprint_table import FEW_KEYS, FingerprintTable

KEY_BYTES: Final = 16
FINGERPRINT: Final = np.dtype(f"V{KEY_BYTES}")

_HEAD: Final = struct.Struct("<8sQQ")
_MAGIC: Final = b"ids\0\0\0\0\4"
_GRANULE_RECORDS: Final = 32
_FILTER_BITS: Final = 22
_RUNS_PER_TIER: Final = 8
_PART_RECORDS: Final = 65_536
"""Records merged at a time, which bounds the memory that a compaction uses."""
_SCALAR_KEYS_MAX: Final = 8
"""Up to this many keys probe the filters faster one by one than as an array."""

Records = NDArray[np.uint8]
"""Shape (count, width): one row of bytes per record."""
Keys = NDArray[np.uint64]
"""Sort keys: the first 8 bytes of each fingerprint as a big-endian integer."""
FingerprintList = Sequence[bytes] | NDArray[np.void]

_HALF: Final = np.uint64(32)
_ONE: Final = np.uint64(1)
_SHIFTS: Final = range(0, 30, 6)
_BIT_SHIFTS: Final = np.array(_SHIFTS, np.uint64)[:, None]
_BIT_MASK: Final = np.uint64(63)


class Memtable:
    """Records that have not been flushed to a run yet. Their fingerprints are distinct."""

    def __init__(self, width: int) -> None:
        self._width = width
        self._records, self._numbers = bytearray(), FingerprintTable()

    def __len__(self) -> int:
        return len(self._records) // self._width

    @property
    def all(self) -> Records:
        """A view of all records. No record can be added while the view is alive."""
        return _rows(self._records, self._width)

    def add(self, records: Records) -> None:
        """Add records whose fingerprints are not present yet."""
        self._records += records.tobytes()
        self._numbers.add(records[:, :KEY_BYTES])

    def clear(self) -> None:
        """Remove all records. Existing views stay valid."""
        self._records = bytearray()
        self._numbers.clear()

    def find(self, fingerprints: FingerprintList) -> dict[bytes, bytes]:
        """Return fingerprint → record for the fingerprints that are present."""
        if not self._records:
            return {}
        if len(fingerprints) > FEW_KEYS:
            numbers = self._numbers.find(np.array(fingerprints, FINGERPRINT))
            return by_fingerprint(self.all[numbers[numbers >= 0]])
        found = {}
        for fingerprint in map(bytes, fingerprints):
            if (number := self._numbers.get(fingerprint)) >= 0:
                start = number * self._width
                found[fingerprint] = bytes(self._records[start : start + self._width])
        return found


class Run:
    """A sorted run: one immutable file of records."""

    def __init__(self, path: Path) -> None:
        """Open a run and load its Bloom filter and fence keys. Raise CorruptFileError."""
        self.file = CheckedFile(path)
        magic, self.count, self.width = _HEAD.unpack(self.file.read(0, _HEAD.size))
        if magic != _MAGIC:
            raise CorruptFileError(f"{path} is not a sorted run of ids")
        at = _HEAD.size + self.count * self.width
        words, granules = _word_count(self.count), -(-self.count // _GRANULE_RECORDS)
        numbers = np.empty(words + granules, np.uint64)
        for chunk in _chunks(numbers):
            chunk[:] = np.frombuffer(self.file.read(at, chunk.nbytes), np.uint64)
            at += chunk.nbytes
        self.filter, self._fence_keys = numbers[:words], numbers[words:]

    @property
    def memory_bytes(self) -> int:
        """Memory used by the Bloom filter and the fence keys."""
        return self.filter.nbytes + self._fence_keys.nbytes

    def records(self, fingerprints: Sequence[bytes], keys: Keys) -> Iterator[tuple[bytes, bytes]]:
        """Yield (fingerprint, record) for their records in this run. Raise CorruptFileError."""
        known, records = (0, 0), b""
        for granules, fingerprint in sorted(
            zip(self._granules(keys, keys), fingerprints, strict=True)
        ):
            if granules != known:  # in a large lookup, many fingerprints share their granules
                known, records = granules, self._read(*granules)
            at = records.find(fingerprint)
            while at >= 0:
                if not at % self.width:  # skip matches not aligned with a record
                    yield fingerprint, records[at : at + self.width]
                at = records.find(fingerprint, at + 1)

    def parts(self) -> Iterator[Records]:
        """Yield all records, a bounded number at a time. Raise CorruptFileError."""
        step = _PART_RECORDS // _GRANULE_RECORDS
        for first in range(0, len(self._fence_keys), step):
            yield _rows(self._read(first, first + step), self.width)

    def between(self, low: int, high: int) -> Records:
        """Return the records with low <= key <= high, in order. Raise CorruptFileError."""
        lowest, highest = np.array([[low], [high]], np.uint64)
        (granules,) = self._granules(lowest, highest)
        records = _rows(self._read(*granules), self.width)
        keys = _keys(records)
        chosen: Records = records[(keys >= lowest) & (keys <= highest)]
        return chosen

    def _granules(self, low: Keys, high: Keys) -> Iterator[tuple[int, int]]:
        """Yield for each key range [low, high] the half-open range of granules that may hold it."""
        firsts = np.maximum(self._fence_keys.searchsorted(low) - 1, 0)
        return zip(
            firsts.tolist(), self._fence_keys.searchsorted(high, "right").tolist(), strict=True
        )

    def _read(self, first_granule: int, end_granule: int) -> bytes:
        first = first_granule * _GRANULE_RECORDS
        count = min(end_granule * _GRANULE_RECORDS, self.count) - first
        return self.file.read(_HEAD.size + first * self.width, max(count, 0) * self.width)


def find(runs: Collection[Run], fingerprints: FingerprintList) -> dict[bytes, bytes]:
    """Return fingerprint → record for the fingerprints in any run. Raise CorruptFileError."""
    found: dict[bytes, bytes] = {}
    if not runs:
        return found
    if len(fingerprints) <= _SCALAR_KEYS_MAX and not _may_hold_any(runs, fingerprints):
        return found
    fingerprints = np.array(fingerprints, FINGERPRINT)
    keys = fingerprints.view(">u8")[::2].astype(np.uint64)
    order = np.argsort(keys)  # sorted keys probe the filters sequentially
    bits = _bits(keys[order])
    # Compute the word indexes for all runs at once: a NumPy call costs as much as several lookups.
    word_counts = np.array([[len(run.filter)] for run in runs], np.uint64)
    for run, words in zip(runs, _words(keys[order], word_counts), strict=True):
        candidates = order[run.filter[words] & bits == bits]
        if len(candidates):
            for key, record in run.records(fingerprints[candidates].tolist(), keys[candidates]):
                found[key] = max(record, found.get(key, b""))
    return found


def by_fingerprint(records: Records) -> dict[bytes, bytes]:
    """Index records by their fingerprints."""
    keys = np.ascontiguousarray(records[:, :KEY_BYTES]).view(FINGERPRINT)
    rows = np.ascontiguousarray(records).view(f"V{records.shape[1]}")
    return dict(zip(keys.ravel().tolist(), rows.ravel().tolist(), strict=True))


def write_run(path: Path, records: Records) -> Run:
    """Sort records and write them as a new run."""
    return _write(path, [_sorted(records)], *records.shape)


def due_for_compaction(runs: Iterable[Run]) -> list[Run]:
    """Return a tier of similarly sized runs to compact, or an empty list if no tier is full."""
    tiers = defaultdict(list)
    for run in runs:
        tiers[run.count.bit_length() // 3].append(run)
    return next((tier for tier in tiers.values() if len(tier) >= _RUNS_PER_TIER), [])


def merge(path: Path, runs: Sequence[Run], check_interrupt: Callable[[], None]) -> Run:
    """Compact several runs into a new one. Raise CorruptFileError.

    This can take minutes, so `check_interrupt` is called many times a second. It may raise to abort
    the compaction.
    """
    return _write(
        path, _merged(runs, check_interrupt), sum(run.count for run in runs), runs[0].width
    )


def _write(path: Path, parts: Iterable[Records], count: int, width: int) -> Run:
    """Write a run from consecutive sorted parts."""

    def content() -> Iterator[bytes]:
        words = np.zeros(_word_count(count), np.uint64)
        yield _HEAD.pack(_MAGIC, count, width)
        firsts, before = [], 0
        for records in parts:
            keys = _keys(records)
            _fill(words, keys)
            firsts.append(keys[-before % _GRANULE_RECORDS :: _GRANULE_RECORDS].copy())
            before += len(records)
            yield records.tobytes()
        assert before == count, "every record is written once"
        yield from (chunk.tobytes() for chunk in _chunks(words))
        yield from (chunk.tobytes() for chunk in firsts)

    write_file(path, content())
    return Run(path)


def _merged(runs: Sequence[Run], check_interrupt: Callable[[], None]) -> Iterator[Records]:
    """Yield the records of several runs in order."""
    parts = sum(run.count for run in runs) // _PART_RECORDS + 1
    for low, end in pairwise(number * 2**64 // parts for number in range(parts + 1)):
        check_interrupt()
        yield _sorted(np.concatenate([run.between(low, end - 1) for run in runs]))


def _chunks(numbers: Keys) -> Iterator[Keys]:
    """Yield views of consecutive chunks, because a copy of a whole filter may not fit in memory."""
    for at in range(0, len(numbers), _PART_RECORDS):
        yield numbers[at : at + _PART_RECORDS]


def _rows(records: bytes | bytearray, width: int) -> Records:
    return np.frombuffer(records, np.uint8).reshape(-1, width)


def _sorted(records: Records) -> Records:
    return records.take(np.argsort(_keys(records)), axis=0)


def _keys(records: Records) -> Keys:
    whole = np.ascontiguousarray(records)
    return np.ndarray(len(whole), ">u8", whole, strides=whole.strides[:1]).astype(np.uint64)


# --- blocked Bloom filter: each key sets 5 bits in one 64-bit word ---


def _word_count(records: int) -> int:
    return records * _FILTER_BITS // 64 + 1


def _words(keys: Keys, word_count: Keys) -> NDArray[np.int64]:
    """Return the index of each key's filter word. Sorted keys yield sorted indexes."""
    return ((keys >> _HALF) * word_count >> _HALF).view(np.int64)


def _bits(keys: Keys) -> Keys:
    bits: Keys = np.bitwise_or.reduce(_ONE << (keys >> _BIT_SHIFTS & _BIT_MASK), axis=0)
    return bits


def _may_hold_any(runs: Collection[Run], fingerprints: FingerprintList) -> bool:
    """Return whether a filter has the bits of a key: `_words` and `_bits` without NumPy."""
    for fingerprint in map(bytes, fingerprints):
        key = int.from_bytes(fingerprint[:8], "big")
        bits = 0
        for shift in _SHIFTS:
            bits |= 1 << (key >> shift & 63)
        for run in runs:
            if run.filter.item((key >> 32) * len(run.filter) >> 32) & bits == bits:
                return True
    return False


def _fill(words: Keys, keys: Keys) -> None:
    """Insert sorted keys into the Bloom filter."""
    if len(keys):
        indexes = _words(keys, np.array([len(words)], np.uint64))
        starts = np.flatnonzero(np.diff(indexes, prepend=-1))
        words[indexes[starts]] |= np.bitwise_or.reduceat(_bits(keys), starts)
