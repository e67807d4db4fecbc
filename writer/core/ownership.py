"""Ownership history: who owned the payer's account when a transfer was made.

That caller may still retry the transfer after the account has changed owner. The history grows only
with changes of owner, so the idempotency store needs no caller in each of its records.
"""

from collections.abc import Iterable

from msgspec import msgpack

from contracts.identifiers import IdempotencyKey

_Handover = tuple[int, str]
"""(sequence of a change of owner, the owner before it)."""


class FormerOwners:
    """The former owners of one partition's accounts."""

    def __init__(self) -> None:
        self._handovers: dict[str, list[_Handover]] = {}
        """By account id, the oldest first."""
        self._starters: dict[IdempotencyKey, str] = {}
        """The owner at the start of each transfer that was unfinished during a handover."""

    def __contains__(self, account_id: str) -> bool:
        return account_id in self._handovers

    def add(
        self, account_id: str, owner: str, sequence: int, unfinished: Iterable[IdempotencyKey]
    ) -> None:
        """Record that an owner lost an account, given the partition's unfinished transfers."""
        self._handovers.setdefault(account_id, []).append((sequence, owner))
        for name in unfinished:
            if name[0] == account_id:
                self._starters.setdefault(name, owner)

    def owner_at_start(self, name: IdempotencyKey, outcome_sequence: int | None) -> str | None:
        """Return the former owner under whom a transfer was made, None if there is none.

        outcome_sequence is None for a transfer that has no outcome.
        """
        if name in self._starters or outcome_sequence is None:
            return self._starters.get(name)
        handovers = self._handovers.get(name[0], ())
        return next((owner for until, owner in handovers if outcome_sequence < until), None)

    def dump_state(self) -> bytes:
        """Return the chunk of a snapshot."""
        return msgpack.encode((self._handovers, [*self._starters.items()]))

    def load_state(self, chunk: bytes) -> None:
        """Restore a frozen state."""
        self._handovers, starters = msgpack.decode(
            chunk, type=tuple[dict[str, list[_Handover]], list[tuple[IdempotencyKey, str]]]
        )
        self._starters = dict(starters)
