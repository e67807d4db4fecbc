"""A proxy's cache of the currencies of accounts, which saves a query before each hold.

An account's currency never changes, except by a restore from a backup. Even so, entries are only
hints: a hold's command states the currency in which it was parsed, and the writer checks it.
"""

from collections import OrderedDict
from typing import Final

ENTRIES_MAX: Final = 32_768
"""About 12 MB."""

Key = tuple[str | None, str]
"""(`Identity.owner` of a client that could read the account, account id). Clients share no entries
unless they may read the same accounts, so the cache reveals nothing about the accounts of others.
"""


class AccountCurrencies:
    """A least recently used (LRU) cache."""

    def __init__(self, entries_max: int = ENTRIES_MAX) -> None:
        self._entries_max = entries_max
        self._currencies = OrderedDict[Key, str]()

    def get(self, key: Key) -> str | None:
        """Return an account's currency, or None if it is not cached."""
        currency = self._currencies.get(key)
        if currency is not None:
            self._currencies.move_to_end(key)
        return currency

    def put(self, key: Key, currency: str) -> None:
        """Cache a currency, and evict the least recently used one if the cache is full."""
        self._currencies[key] = currency
        if len(self._currencies) > self._entries_max:
            self._currencies.popitem(last=False)

    def discard(self, key: Key) -> None:
        """Forget an entry that may be wrong."""
        self._currencies.pop(key, None)
