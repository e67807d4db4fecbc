"""Looks up a partition's accounts for queries: by id, in id order, or by owner."""

from collections.abc import Iterable, Iterator
from itertools import takewhile
from typing import Final

from msgspec import Struct
from sortedcontainers import SortedList

from contracts.accounts import Accounts, AccountSettings
from contracts.messages.events import AccountChanged, AccountOpened, PartitionSplit

_AFTER_OWNER: Final = "\0"
"""Separates owner and account id. It occurs in neither and sorts before all their characters."""


class Account(Struct, frozen=True, gc=False):
    """An account's current state."""

    number: int
    currency: str
    settings: AccountSettings
    posted_minor: int
    held_minor: int
    opened_sequence: int
    memo: str


class Directory:
    """Secondary indexes over `Accounts`. Open and change accounts here to keep them current."""

    def __init__(self, accounts: Accounts, memos: Iterable[tuple[int, str]] = ()) -> None:
        self._accounts = accounts
        self.memos = dict(memos)
        """Number → current memo, for the accounts that ever had one; read-only for callers."""
        self._index()

    def _index(self) -> None:
        """Build both indexes: the account ids, and the same ids prefixed with their owners."""
        self._sorted = SortedList(self._accounts.numbers)
        self._sorted_by_owner = SortedList(map(self._owner_key, self._accounts.numbers))

    def open(self, opened: AccountOpened, sequence: int, at_ms: int) -> None:
        """Add an account."""
        self._accounts.open(opened, sequence, at_ms)
        if opened.memo:
            self.memos[self._accounts.numbers[opened.account_id]] = opened.memo
        self._sorted.add(opened.account_id)
        self._sorted_by_owner.add(self._owner_key(opened.account_id))

    def change(self, changed: AccountChanged, sequence: int) -> None:
        """Apply new settings to an account."""
        self._sorted_by_owner.remove(self._owner_key(changed.account_id))
        self._accounts.change(changed, sequence)
        if changed.memo is not None:
            self.memos[self._accounts.numbers[changed.account_id]] = changed.memo
        self._sorted_by_owner.add(self._owner_key(changed.account_id))

    def split(self, split: PartitionSplit) -> None:
        """Keep only the accounts that stay in this partition after a split."""
        self._accounts.split(split)
        self._index()

    def account(self, account_id: str, owner: str | None = None) -> Account | None:
        """Return an account's current state, or None if it was never opened in this partition.

        If `owner` is given, also return None for an account with a different owner.
        """
        accounts = self._accounts
        number = accounts.numbers.get(account_id)
        if number is None:
            return None
        if owner is not None and owner != accounts.current_owner(number):
            return None
        return self._account(number)

    def known_account(self, account_id: str) -> Account:
        """Return an account that was opened in this journal, even if it has left in a split."""
        accounts = self._accounts
        number = accounts.numbers.get(account_id)
        if number is None:
            number = accounts.departed[account_id]
        return self._account(number)

    def _account(self, number: int) -> Account:
        accounts = self._accounts
        return Account(
            number,
            accounts.currency(number),
            accounts.settings(number),
            accounts.posted_minor[number],
            accounts.held_minor[number],
            accounts.opened_sequence[number],
            self.memos.get(number, ""),
        )

    def posted_minor(self, account_id: str) -> int:
        """Return the posted balance, 0 for an account that was never opened in this partition."""
        number = self._accounts.numbers.get(account_id)
        return 0 if number is None else self._accounts.posted_minor[number]

    def ids_after(self, account_id: str, owner: str | None) -> Iterator[str]:
        """Yield the account ids after a given one in order: all, or those of one owner."""
        if owner is None:
            return iter(self._sorted.irange(account_id, inclusive=(False, True)))
        prefix = owner + _AFTER_OWNER
        later_keys = self._sorted_by_owner.irange(prefix + account_id, inclusive=(False, True))
        owned_keys = takewhile(lambda key: key.startswith(prefix), later_keys)
        return (key.removeprefix(prefix) for key in owned_keys)

    def _owner_key(self, account_id: str) -> str:
        owner = self._accounts.current_owner(self._accounts.numbers[account_id])
        return owner + _AFTER_OWNER + account_id
