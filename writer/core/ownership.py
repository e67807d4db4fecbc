"""Ownership history: who owned the payer's account when a transfer was made.

That caller may still retry the transfer after the account has changed owner. The history grows only
with changes of owner, so the idempotency store needs no caller in each of its records.
"""

from collections.abc import Iterable

from msgspec import msgpack

from contracts.identifiers import IdempotencyKey

_OwnerChange = tuple[int, str]
"""(sequence of a change of owner, the owner before it)."""


class FormerOwners:
    """The former owners of one partition's accounts."""

    def __init__(self) -> None:
        self._owner_changes: dict[str, list[_OwnerChange]] = {}
        """By account id, the oldest first."""
        self._starters: dict[IdempotencyKey, str] = {}
        """The owner at the start of each transfer that was unfinished when the owner changed."""

    def __contains__(self, account_id: str) -> bool:
        return account_id in self._owner_changes

    def add(
        self, account_id: str, owner: str, sequence: int, unfinished: Iterable[IdempotencyKey]
    ) -> None:
        """Record that an owner lost an account, given the partition's unfinished transfers."""
        self._owner_changes.setdefault(account_id, []).append((sequence, owner))
        for key in unfinished:
            if key[0] == account_id:
                self._starters.setdefault(key, owner)

    def owner_at_start(self, key: IdempotencyKey, outcome_sequence: int | None) -> str | None:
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
