"""The accounts that proxies watch, which a reader knows only by their `account_hash`."""

from collections.abc import Iterator, Sequence
from itertools import compress
from typing import Final

import numpy as np
from numpy.typing import NDArray

from contracts.arrays import Mask, Numbers
from contracts.limits import ANNOUNCED_ACCOUNTS_MAX
from contracts.messages.batches import NO_ACCOUNT
from contracts.messages.changes import ACCOUNT_HASH_DTYPE, Change, account_hash

PROXIES_MAX: Final = 255
"""Proxies whose accounts a partition keeps. A counter of one byte can count them all."""

HASHES_MAX: Final = 10 * ANNOUNCED_ACCOUNTS_MAX
"""Hashes that a partition keeps for all proxies together."""

_COUNTERS: Final = 2**20
"""Each 10,000 watched accounts make about 1 % of the others false positives."""

_Hashes = NDArray[np.uint32]


class WatchedAccounts:
    """Selects the rows of one partition that any proxy may want, and each proxy's changes."""

    def __init__(self, account_ids: Sequence[str]) -> None:
        """`account_ids` is the partition's growing list of ids, by account number."""
        self._account_ids = account_ids
        self._hash_by_number: _Hashes = np.zeros(0, np.uint32)
        """A cache, with 0 for an account that has not been hashed yet."""
        self._by_proxy: dict[str, _Hashes] = {}
        """Each proxy's hashes, sorted."""
        self._counters = np.zeros(0, np.uint8)
        """A counting Bloom filter with one hash, of all proxies' accounts (Fan et al., 2000)."""

    def put(self, proxy_id: str, account_hashes: bytes) -> bool:
        """Replace a proxy's accounts. If there is no room, forget the proxy and return False."""
        self.remove(proxy_id)
        hashes = np.frombuffer(account_hashes, ACCOUNT_HASH_DTYPE)
        kept = sum(map(len, self._by_proxy.values()))
        if len(self._by_proxy) >= PROXIES_MAX or kept + len(hashes) > HASHES_MAX:
            return False
        if not len(self._counters):  # most partitions never have a subscriber
            self._counters = np.zeros(_COUNTERS, np.uint8)
        self._by_proxy[proxy_id] = np.sort(hashes)
        self._counters[hashes % _COUNTERS] += 1  # NumPy counts a repeated index only once
        return True

    def remove(self, proxy_id: str) -> None:
        """Forget a proxy's accounts, if any are kept."""
        hashes = self._by_proxy.pop(proxy_id, None)
        if hashes is not None:
            self._counters[hashes % _COUNTERS] -= 1

    def may_include(self, numbers: Numbers) -> Mask:
        """Return whether each account may be watched; False for NO_ACCOUNT.

        Call it only after a successful `put`.
        """
        is_local = numbers != NO_ACCOUNT
        hashes = self._hashes_of(numbers[is_local])
        is_watched = np.zeros(len(numbers), np.bool_)
        is_watched[is_local] = self._counters.take(hashes % _COUNTERS) > 0
        return is_watched

    def _hashes_of(self, numbers: Numbers) -> _Hashes:
        """Hash accounts as batches first name them: millions at once would stall the reader."""
        ids = self._account_ids
        missing = len(ids) - len(self._hash_by_number)
        if missing > 0:
            spare = len(ids) // 8  # so that not every new account causes a copy
            self._hash_by_number = np.pad(self._hash_by_number, (0, missing + spare))
        unhashed = numbers[self._hash_by_number.take(numbers) == 0]
        self._hash_by_number[unhashed] = [account_hash(ids[each]) for each in unhashed.tolist()]
        return self._hash_by_number.take(numbers)

    def route(self, changes: Sequence[Change]) -> Iterator[tuple[str, list[Change]]]:
        """Yield the id of each proxy that watches any of the changes, with its changes in order."""
        if not self._by_proxy:
            return
        counters = self._counters.data
        candidates = [
            each for each in changes if counters[account_hash(each.account_id) % _COUNTERS]
        ]
        if not candidates:
            return
        hashes = np.array([account_hash(each.account_id) for each in candidates], np.uint32)
        for proxy_id, watched in self._by_proxy.items():
            # A binary search finds where each hash would be among the proxy's.
            is_watched = watched.take(watched.searchsorted(hashes), mode="clip") == hashes
            if is_watched.any():
                yield proxy_id, list(compress(candidates, is_watched.tolist()))
