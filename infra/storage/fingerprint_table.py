"""A vectorised hash table of fingerprints, using open addressing with linear probing.

A dict stalls on several memory accesses per key, whereas NumPy overlaps the accesses for thousands
of keys. The last few keys are probed one by one, because a round of NumPy calls costs as much as
dozens of probes. Fingerprints are keyed hashes and clients don't know the key, so they can't force
collisions.
"""

from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

Numbers = NDArray[np.int64]
Fingerprints = NDArray[Any]
"""16 bytes per fingerprint."""

_FREE: Final = -1
_GROWTH: Final = 4
"""Slots per fingerprint after a resize."""
FEW_KEYS: Final = 24
"""Up to this many keys are faster one by one than as an array."""


class FingerprintTable:
    """Maps distinct fingerprints to their insertion index, counted from 0."""

    def __init__(self) -> None:
        self._fingerprints = bytearray()
        self._numbers = np.full(1, _FREE, np.int32)

    def __len__(self) -> int:
        return len(self._fingerprints) // 16

    def clear(self) -> None:
        """Remove all entries but keep the capacity: allocating a large table takes 50 ms."""
        self._fingerprints = bytearray()
        self._numbers.fill(_FREE)

    def add(self, fingerprints: Fingerprints) -> None:
        """Add fingerprints that are not present yet, numbering them consecutively."""
        first = len(self)
        self._fingerprints += fingerprints.tobytes()
        if 2 * len(self) > len(self._numbers):
            self._numbers, first = np.full(_GROWTH * len(self), _FREE, np.int32), 0
        numbers = np.arange(first, len(self), dtype=np.int32)
        slots = self._home_slots(np.frombuffer(self._fingerprints, "V16")[first:])
        while len(numbers) > FEW_KEYS:
            is_free = self._numbers[slots] == _FREE
            self._numbers[slots[is_free]] = numbers[is_free]
            # If several fingerprints claim one slot, the last one wins and the rest probe on.
            collided = self._numbers[slots] != numbers
            numbers, slots = numbers[collided], (slots[collided] + 1) % len(self._numbers)
        table = self._numbers.data
        for number, home in zip(numbers.tolist(), slots.tolist(), strict=True):
            slot = home
            while table[slot] != _FREE:
                slot = (slot + 1) % len(table)
            table[slot] = number

    def get(self, fingerprint: bytes) -> int:
        """Return the insertion index of one fingerprint, or -1 if it is absent."""
        table = self._numbers.data
        slot = int.from_bytes(fingerprint[:4], "little") * len(table) >> 32
        while (number := table[slot]) != _FREE:
            if self._fingerprints.startswith(fingerprint, 16 * number):
                break
            slot = (slot + 1) % len(table)
        return number

    def find(self, fingerprints: Fingerprints) -> Numbers:
        """Return the insertion index of each fingerprint, or -1 if it is absent."""
        known, wanted = np.frombuffer(self._fingerprints, "V16"), fingerprints.view("V16").ravel()
        slots = self._home_slots(wanted)
        found = self._numbers[slots].astype(np.int64)
        rest = (found != _FREE).nonzero()[0]
        while len(rest := rest[known[found[rest]] != wanted[rest]]) > FEW_KEYS:
            slots[rest] = (slots[rest] + 1) % len(self._numbers)
            found[rest] = self._numbers[slots[rest]]
            rest = rest[found[rest] != _FREE]
        found[rest] = [*map(self.get, wanted[rest].tolist())]
        return found

    def _home_slots(self, fingerprints: NDArray[np.void]) -> Numbers:
        first_words = fingerprints.view("<u4")[::4].astype(np.int64)
        return first_words * len(self._numbers) >> 32
