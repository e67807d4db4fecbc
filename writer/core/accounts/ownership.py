"""Ownership: which partition has an account, who may debit it, and who owned it earlier.

A former owner may still retry what it requested while it owned the account. The history grows only
with changes of owner, so the idempotency store needs no caller in each of its records.
"""

from collections import Counter
from collections.abc import Iterable
from typing import Final

from msgspec import Struct, msgpack

from contracts.accounts import Accounts
from contracts.identifiers import IdempotencyKey
from contracts.messages.commands import Caller
from contracts.slot_map import SlotMap
from writer.core.accounts.idempotency import IdempotencyStore

_OwnerChange = tuple[int, str]
"""(sequence of a change of owner, the owner before it)."""


class OwnerLimits(Struct, frozen=True):
    """What one owner may have in a partition; 0 for no limit. Only new requests are checked."""

    accounts: int = 0
    """Accounts in any status, since a closed one takes as much memory."""
    holds: int = 0
    """Open holds on the owner's accounts."""


NO_OWNER_LIMITS: Final = OwnerLimits()


class OwnerCount:
    """Counts accounts by owner, if they are limited. Unowned accounts have no limit."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self._counts = Counter[str]()

    def is_full(self, owner: str) -> bool:
        """Return whether an owner may have no more."""
        return 0 < self.limit <= self._counts[owner]

    def add(self, owner: str, change: int) -> None:
        """Change an owner's count."""
        if self.limit and owner and (count := self._counts.pop(owner, 0) + change):
            self._counts[owner] = count


class Owners:
    """The current and former owners of one partition's accounts."""

    def __init__(
        self, partition: int, slots: SlotMap, accounts: Accounts, outcomes: IdempotencyStore
    ) -> None:
        self.partition = partition
        self.slots = slots
        self._accounts = accounts
        self._outcomes = outcomes
        self._owner_changes: dict[str, list[_OwnerChange]] = {}
        """By account id, the oldest first."""
        self._starters: dict[IdempotencyKey, str] = {}
        """The owner at the start of each transfer that was unfinished when the owner changed."""

    def is_here(self, account_id: str) -> bool:
        """Return whether an account belongs to this partition, whether or not it was opened."""
        return self.slots.partition_of(account_id) == self.partition

    def may_debit(self, caller: Caller | None, account_id: str) -> bool:
        """Return whether a caller may debit an account. Without authentication, everyone may."""
        if caller is None or caller.may_debit_any:
            return True
        number = self._accounts.numbers.get(account_id)
        return number is not None and self._accounts.current_owner(number) == caller.name

    def owned_when_made(self, caller: Caller | None, key: IdempotencyKey) -> bool:
        """Return whether a transaction id was used while the caller owned the payer's account."""
        if caller is None or key[0] not in self._owner_changes:
            return False
        outcome = self._outcomes.find(*key)
        sequence = None if outcome is None else outcome.first_sequence
        return self._owner_at_start(key, sequence) == caller.name

    def owned_at(self, caller: Caller | None, account_id: str, sequence: int) -> bool:
        """Return whether the caller owned an account at a sequence, and has lost it since."""
        changes = self._owner_changes.get(account_id, ())
        owner = next((owner for until, owner in changes if sequence < until), None)
        return caller is not None and owner == caller.name

    def add(
        self, account_id: str, owner: str, sequence: int, unfinished: Iterable[IdempotencyKey]
    ) -> None:
        """Record that an owner lost an account, given the partition's unfinished transfers."""
        self._owner_changes.setdefault(account_id, []).append((sequence, owner))
        for key in unfinished:
            if key[0] == account_id:
                self._starters.setdefault(key, owner)

    def _owner_at_start(self, key: IdempotencyKey, outcome_sequence: int | None) -> str | None:
        """Return the former owner under whom a transfer was made, None if there is none.

        outcome_sequence is None for a transfer that has no outcome.
        """
        if key in self._starters or outcome_sequence is None:
            return self._starters.get(key)
        changes = self._owner_changes.get(key[0], ())
        return next((owner for until, owner in changes if outcome_sequence < until), None)

    def dump_state(self) -> bytes:
        """Return the snapshot chunk."""
        return msgpack.encode((self._owner_changes, [*self._starters.items()]))

    def load_state(self, chunk: bytes) -> None:
        """Restore the output of `dump_state`."""
        self._owner_changes, starters = msgpack.decode(
            chunk, type=tuple[dict[str, list[_OwnerChange]], list[tuple[IdempotencyKey, str]]]
        )
        self._starters = dict(starters)
