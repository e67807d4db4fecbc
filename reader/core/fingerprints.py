"""128-bit fingerprints of idempotency keys, under which outcomes are found on disk.

An idempotency key is a payer's id and a transaction id. The fingerprint is a keyed multilinear
hash: each 4-byte word is multiplied by its own factor, and the upper halves of four such sums are
concatenated. The factors derive from a secret, so clients can't construct collisions, and a random
pair collides with probability 2^-128.

The hash vectorises: NumPy handles thousands of keys in the time Python takes to hash hundreds.
"""

from collections.abc import Sequence
from hashlib import shake_256
from typing import Final

import numpy as np
from numpy.typing import NDArray

from contracts.arrays import Numbers
from contracts.identifiers import IdempotencyKey
from contracts.limits import ID_LENGTH_MAX
from contracts.messages.batches import Texts, texts_in

Sums = NDArray[np.uint64]
"""Shape (keys, 4): the sums for each idempotency key, or for one of its two ids."""
Records = NDArray[np.uint8]
"""One row of bytes per idempotency key: its fingerprint, then the sequence of its outcome."""

_SUMS: Final = 4
_WORDS_MAX: Final = ID_LENGTH_MAX // 4 + 1
"""Words per id. The extra word is for the step number that may follow a transaction id."""
_SUBSTRING_WORDS: Final = 256
"""Words of a substring that are hashed. No valid reference or pair is longer."""
_BYTE_MASKS: Final = np.array([0, 0xFF, 0xFFFF, 0xFF_FFFF, 0xFFFF_FFFF], np.uint64)
"""Number of bytes → the mask that keeps as many of a word."""
_SEQUENCE_BYTES: Final = 6
NO_RECORDS: Final = np.empty((0, 4 * _SUMS + _SEQUENCE_BYTES), np.uint8)


class KeyFingerprints:
    """Computes the fingerprints of one partition."""

    def __init__(self) -> None:
        self.use(b"")

    def use(self, key: bytes) -> None:
        """Derive the factors from the secret key in the partition's journal."""
        self.key = key
        count = 2 * _WORDS_MAX * _SUMS
        factors = np.frombuffer(shake_256(key).digest(8 * (count + _SUBSTRING_WORDS)), "<u8")
        self._factors = factors[:count].reshape(2, _WORDS_MAX, _SUMS)
        self._substring_factors = factors[count:]

    def payers(self, ids: Texts) -> Sums:
        """Return the payer ids' contribution to the sums."""
        return _sums(ids, self._factors[0])

    def transactions(self, ids: Texts) -> Sums:
        """Return the transaction ids' contribution to the sums."""
        return _sums(ids, self._factors[1])

    def of_keys(self, keys: Sequence[IdempotencyKey]) -> Sums:
        """Return the sums of whole idempotency keys."""
        payers, transactions = zip(*keys, strict=True) if keys else ((), ())
        return self.payers(texts_of(payers)) + self.transactions(texts_of(transactions))

    def substrings(self, data: bytes, starts: Numbers, lengths: Numbers) -> NDArray[np.uint64]:
        """Return one sum for each substring. A long one doesn't make the others cost more."""
        words = np.ndarray(len(data), "<u4", data + bytes(3), strides=(1,))  # one at every offset
        sums, rest = np.zeros(len(starts), np.uint64), np.arange(len(starts))
        for factor in self._substring_factors:
            if not len(rest):
                break
            sums[rest] += (words[starts] & _BYTE_MASKS.take(lengths, mode="clip")) * factor
            starts, lengths = starts + 4, lengths - 4
            if not (is_longer := lengths > 0).all():
                rest, starts, lengths = rest[is_longer], starts[is_longer], lengths[is_longer]
        return sums


def fingerprints_of(sums: Sums) -> list[bytes]:
    """Return the 16-byte fingerprint for each row of sums."""
    fingerprints: list[bytes] = _upper_halves(sums).view("V16").ravel().tolist()
    return fingerprints


def records_of(sums: Sums, sequences: NDArray[np.int64]) -> Records:
    """Return the on-disk records that map these fingerprints to these sequences."""
    ends = sequences.astype(">i8").view(np.uint8).reshape(-1, 8)
    return np.hstack([_upper_halves(sums), ends[:, -_SEQUENCE_BYTES:]])


def _upper_halves(sums: Sums) -> NDArray[np.uint8]:
    return (sums >> np.uint64(32)).astype(">u4").view(np.uint8)


def texts_of(ids: Sequence[str]) -> Texts:
    """Return ids as a column."""
    # Only ASCII is valid. Anything else can only come from a proxy that skips validation.
    encoded = "".join(ids).encode("ascii", "replace")
    return texts_in(encoded, np.fromiter(map(len, ids), np.int64, len(ids)))


def _sums(ids: Texts, factors: Sums) -> Sums:
    numbers = ids.view("<u4").reshape(len(ids), ids.itemsize // 4).astype(np.uint64)
    sums: Sums = numbers @ factors[: numbers.shape[1]]
    return sums
