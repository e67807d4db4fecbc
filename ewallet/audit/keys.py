"""Finds an idempotency key that was consumed twice, in 9 bytes of memory per key.

Memory holds only a 64-bit fingerprint of each key; the keys themselves go to a temporary file.
Equal fingerprints only select the keys to compare, so a collision never becomes a finding. The
fingerprint is a multilinear hash with random coefficients, for which nobody can prepare collisions
(Lemire and Kaser, "Strongly Universal String Hashing Is Fast", 2014).

Keys are compared across partitions, because an account takes its keys along in a split.
"""

from array import array
from collections import defaultdict
from collections.abc import Iterator
from typing import IO, Final, NamedTuple

import numpy as np
from numpy.typing import NDArray

from contracts.arrays import Numbers
from contracts.messages.batches import Texts
from ewallet.audit.findings import Finding

Words = NDArray[np.uint64]

HOLD_SUFFIX: Final = " (hold)"
"""Keeps a hold's id apart from transaction ids, none of which has a space."""

_CHUNK_KEYS: Final = 4_096
_SUSPECTS_MAX: Final = 4_096
"""Repeated fingerprints that one pass over the file looks up."""
_COEFFICIENTS: Final = 64


class _Chunk(NamedTuple):
    """Keys of one partition, as columns."""

    partition: Numbers
    account_ids: Texts
    names: Texts
    sequences: Numbers


class ConsumedKeys:
    """All keys that a history consumed. A key is an account id and a name, such as a hold's id."""

    def __init__(self, file: IO[bytes], coefficients: Words | None = None) -> None:
        """`file` is empty and seekable. `coefficients` has one row for each part of a key."""
        if coefficients is None:
            coefficients = np.random.default_rng().integers(
                2**64, size=(2, _COEFFICIENTS), dtype=np.uint64
            )
        self._coefficients = coefficients
        self._file = file
        self._chunk_count = 0
        self._fingerprints = array("Q")
        self._rows: defaultdict[int, list[tuple[str, str, int]]] = defaultdict(list)
        self._row_count = 0

    def add(self, partition: int, account_id: str, name: str, sequence: int) -> None:
        """Record that the event at a sequence consumed a key."""
        self._rows[partition].append((account_id, name, sequence))
        self._row_count += 1
        if self._row_count >= _CHUNK_KEYS:
            self._flush()

    def add_columns(
        self, partition: int, account_ids: Texts, names: Texts, sequences: Numbers
    ) -> None:
        """Record many keys. The widths of the texts are multiples of 4."""
        chunk = _Chunk(np.array([partition]), account_ids, names, sequences)
        for column in chunk:
            np.save(self._file, column)
        self._chunk_count += 1
        self._fingerprints.frombytes(self.fingerprints(account_ids, names).tobytes())

    def reused(self) -> Finding | None:
        """Return the second use of some key, if there is one. Add no keys afterwards."""
        self._flush()
        ordered = np.frombuffer(self._fingerprints, np.uint64)
        ordered.sort()
        suspects = ordered[:0]
        for start in range(0, len(ordered), _SUSPECTS_MAX):
            window = ordered[start : start + _SUSPECTS_MAX + 1]
            suspects = np.append(suspects, window[1:][window[1:] == window[:-1]])
            is_last = start + _SUSPECTS_MAX >= len(ordered)
            if len(suspects) >= (1 if is_last else _SUSPECTS_MAX):
                if finding := self._compare(suspects):
                    return finding
                suspects = ordered[:0]
        return None

    def _compare(self, suspects: Words) -> Finding | None:
        """Compare the keys that have one of these fingerprints."""
        seen: dict[tuple[bytes, bytes], tuple[int, int]] = {}
        for chunk in self.chunks():
            rows = np.isin(self.fingerprints(chunk.account_ids, chunk.names), suspects)
            partition, columns = chunk.partition.item(), (each[rows].tolist() for each in chunk[1:])
            for account_id, name, sequence in zip(*columns, strict=True):
                key, use = (account_id, name), (sequence, partition)
                if key in seen:
                    return _reuse(account_id.decode(), name.decode(), *sorted((seen[key], use)))
                seen[key] = use
        return None

    def _flush(self) -> None:
        for partition, rows in self._rows.items():
            account_ids, names, sequences = zip(*rows, strict=True)
            self.add_columns(partition, texts_of(account_ids), texts_of(names), np.array(sequences))
        self._rows.clear()
        self._row_count = 0

    def chunks(self) -> Iterator[_Chunk]:
        """Yield all keys. Call it after `reused`."""
        self._file.seek(0)
        for _ in range(self._chunk_count):
            yield _Chunk(*(np.load(self._file) for _ in _Chunk._fields))

    def fingerprints(self, account_ids: Texts, names: Texts) -> Words:
        """Hash keys. Padding adds nothing, so the widths of the columns don't matter."""
        sums = np.zeros(len(names), np.uint64)
        for texts, row in zip((account_ids, names), self._coefficients, strict=True):
            words = texts.view(np.uint32).reshape(len(texts), texts.itemsize // 4)
            sums += words @ np.resize(row, words.shape[1])
        return sums


def _reuse(account_id: str, name: str, first: tuple[int, int], second: tuple[int, int]) -> Finding:
    """Return the finding for two uses of a key, each a sequence and a partition."""
    (first_sequence, first_partition), (sequence, partition) = first, second
    where = "" if first_partition == partition else f" of partition {first_partition}"
    detail = f"{account_id} already used the id {name} at sequence {first_sequence}{where}"
    return Finding(partition, sequence, "idempotency", detail)


def texts_of(ids: tuple[str, ...]) -> Texts:
    """Return ids as a column. A journal may have ids with any characters, so they are escaped."""
    texts = np.array([each.encode("unicode_escape") for each in ids], np.bytes_)
    return texts.astype(f"S{-(-texts.itemsize // 4) * 4}")
