"""Fingerprints of names, by which the outcomes of transfers are found in files.

A name is a payer's id and a transaction id. Every four letters are a number, which is multiplied by
a factor of its own. The upper halves of four such sums are the fingerprint. The factors come from a
key that clients don't know. So a client can't choose two names with the same fingerprint, and by
chance that happens to one pair in 2^128.

NumPy adds up thousands of names in the time that Python takes for hundreds of hashes.
"""

from collections.abc import Sequence
from hashlib import shake_256
from typing import Final

import numpy as np
from numpy.typing import NDArray

from contracts.identifiers import IdempotencyKey
from contracts.limits import ID_LENGTH_MAX
from contracts.messages.batches import Texts, texts_in

Sums = NDArray[np.uint64]
"""Four sums for each name, or for a part of it."""
Records = NDArray[np.uint8]
"""A row of bytes for each name: the fingerprint, and the sequence of the outcome."""

_SUMS: Final = 4
_NUMBERS_MAX: Final = ID_LENGTH_MAX // 4 + 1
"""The number of a step may follow a transaction id."""
_SEQUENCE_BYTES: Final = 6
NO_RECORDS: Final = np.empty((0, 4 * _SUMS + _SEQUENCE_BYTES), np.uint8)


class KeyFingerprints:
    """Makes the fingerprints of one partition."""

    def __init__(self) -> None:
        self.use(b"")

    def use(self, key: bytes) -> None:
        """Use the key that the partition's journal holds."""
        self.key = key
        factors = np.frombuffer(shake_256(key).digest(2 * _NUMBERS_MAX * _SUMS * 8), "<u8")
        self._factors = factors.reshape(2, _NUMBERS_MAX, _SUMS)

    def payers(self, ids: Texts) -> Sums:
        """Return the payers' part of the sums."""
        return _sums(ids, self._factors[0])

    def transactions(self, ids: Texts) -> Sums:
        """Return the part of transaction ids."""
        return _sums(ids, self._factors[1])

    def names(self, names: Sequence[IdempotencyKey]) -> Sums:
        """Return the sums of some names."""
        payers, transactions = zip(*names, strict=True) if names else ((), ())
        return self.payers(_joined(payers)) + self.transactions(_joined(transactions))


def fingerprints_of(sums: Sums) -> list[bytes]:
    """Return the fingerprints that belong to some sums."""
    fingerprints: list[bytes] = _upper_halves(sums).view("V16").ravel().tolist()
    return fingerprints


def records_of(sums: Sums, sequences: NDArray[np.int64]) -> Records:
    """Return the records with which files find these sequences."""
    ends = sequences.astype(">i8").view(np.uint8).reshape(-1, 8)
    return np.hstack([_upper_halves(sums), ends[:, -_SEQUENCE_BYTES:]])


def _upper_halves(sums: Sums) -> NDArray[np.uint8]:
    return (sums >> np.uint64(32)).astype(">u4").view(np.uint8)


def _joined(ids: Sequence[str]) -> Texts:
    # Only ASCII is valid. Anything else can only come from a proxy that checks nothing.
    letters = "".join(ids).encode("ascii", "replace")
    return texts_in(letters, np.fromiter(map(len, ids), np.int64, len(ids)))


def _sums(ids: Texts, factors: Sums) -> Sums:
    numbers = ids.view("<u4").reshape(len(ids), ids.itemsize // 4).astype(np.uint64)
    sums: Sums = numbers @ factors[: numbers.shape[1]]
    return sums
