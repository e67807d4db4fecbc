"""Finds thousands of fingerprints at once, in a hash table with open addressing.

A dictionary reads the computer's memory several times for each of them, and waits each time. NumPy
reads for many at once. Clients don't know the key of fingerprints, so they can't choose any that
collide.
"""

from typing import Any, Final

import numpy as np
from numpy.typing import NDArray

Numbers = NDArray[np.int64]
Fingerprints = NDArray[Any]
"""Each has 16 bytes."""

_FREE: Final = -1
_GROWTH: Final = 4
"""A larger table has this many places for each fingerprint."""


class FingerprintTable:
    """The numbers of different fingerprints, which are counted from 0 as they are added."""

    def __init__(self) -> None:
        self._known = bytearray()
        self._numbers = np.full(1, _FREE, np.int32)

    def __len__(self) -> int:
        return len(self._known) // 16

    def clear(self) -> None:
        """Forget all. The table keeps its size, because making a large one takes 50 ms."""
        self._known = bytearray()
        self._numbers.fill(_FREE)

    def add(self, fingerprints: Fingerprints) -> None:
        """Add the next ones."""
        first = len(self)
        self._known += fingerprints.tobytes()
        if 2 * len(self) > len(self._numbers):
            self._numbers, first = np.full(_GROWTH * len(self), _FREE, np.int32), 0
        numbers = np.arange(first, len(self), dtype=np.int32)
        places = self._places(np.frombuffer(self._known, "V16")[first:])
        while len(numbers):
            is_free = self._numbers[places] == _FREE
            self._numbers[places[is_free]] = numbers[is_free]
            # If several want one place, the last one has it.
            goes_on = self._numbers[places] != numbers
            numbers, places = numbers[goes_on], (places[goes_on] + 1) % len(self._numbers)

    def find(self, fingerprints: Fingerprints) -> Numbers:
        """Return the number of each, or -1 if it was not added."""
        known, wanted = np.frombuffer(self._known, "V16"), fingerprints.view("V16").ravel()
        places = self._places(wanted)
        found = self._numbers[places].astype(np.int64)
        rest = (found != _FREE).nonzero()[0]
        while len(rest := rest[known[found[rest]] != wanted[rest]]):
            places[rest] = (places[rest] + 1) % len(self._numbers)
            found[rest] = self._numbers[places[rest]]
            rest = rest[found[rest] != _FREE]
        return found

    def _places(self, fingerprints: NDArray[np.void]) -> Numbers:
        first_words = fingerprints.view("<u4")[::4].astype(np.int64)
        return first_words * len(self._numbers) >> 32
