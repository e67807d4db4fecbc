"""Reservations: what is set aside on each account, by kind.

    kind            column     set aside by
    HOLD            held       a client's hold
    HELD_DEBIT      held       an undecided transaction, or a TCC transfer        may come back
    POSTED_DEBIT    incoming   a saga, which keeps headroom for the return        may come back
    CREDIT          incoming   an undecided transaction, or a TCC transfer
    PASSING_CREDIT  incoming   a transaction, for what the account pays out again
    DEBIT_VOTE      none       2PC, which locks the account instead
    CREDIT_VOTE     none       2PC

`held` and `incoming` are columns of `Accounts`, which only postings change (`contracts.postings`).
This module records what those totals consist of, and `check` asserts that the two agree. A debit
that "may come back" is undone if its payment fails, so other debits may wait for it (`shortfalls`).

Reservations are not in snapshots: each engine restores its own.
"""

from array import array
from collections.abc import Collection
from enum import IntEnum, auto
from typing import Final, Protocol

import numpy as np

from contracts.accounts import Accounts
from contracts.arrays import Numbers
from contracts.identifiers import IdempotencyKey
from contracts.protocols.lifecycle import Move
from writer.core.accounts.shortfalls import Shortfalls
from writer.core.rules import Awaits, Blocked


class ReservationKind(IntEnum):
    """Why an amount is set aside: see the table above."""

    HOLD = auto()
    HELD_DEBIT = auto()
    POSTED_DEBIT = auto()
    CREDIT = auto()
    PASSING_CREDIT = auto()
    DEBIT_VOTE = auto()
    CREDIT_VOTE = auto()


HELD_KINDS: Final = frozenset({ReservationKind.HOLD, ReservationKind.HELD_DEBIT})
_INCOMING_KINDS: Final = frozenset(
    {ReservationKind.POSTED_DEBIT, ReservationKind.CREDIT, ReservationKind.PASSING_CREDIT}
)
_RETURNABLE: Final = frozenset({ReservationKind.HELD_DEBIT, ReservationKind.POSTED_DEBIT})
VOTES: Final = frozenset({ReservationKind.DEBIT_VOTE, ReservationKind.CREDIT_VOTE})


class OutboxDebits(Protocol):
    """An outbox, which keeps its debits in columns."""

    def has_debit(self, payer: int, sequence: int) -> bool:
        """Return whether an account has an unsettled debit at or before a sequence."""


class Reservations:
    """The reservations of one partition, by account number. Amounts are in minor units."""

    def __init__(self, accounts: Accounts, woken: list[Awaits]) -> None:
        self._accounts = accounts
        self._sums: dict[ReservationKind, dict[int, int]] = {kind: {} for kind in ReservationKind}
        """By kind and account, the sum that is set aside. A sum of 0 has no entry."""
        self._sequences: dict[int, dict[IdempotencyKey, int]] = {}
        """By account and key, the sequences of the debits that may come back, oldest first."""
        self.sent_minor = array("q")
        """Per account, the sum of its posted debits that are in outboxes, in 64 bits. There are
        too many of those to record each in `_sums` and `_sequences`.
        """
        self.outbox_debits: list[OutboxDebits] = []
        """The partition's outboxes, which know the sequences of the debits in `sent_minor`."""
        self.locks: dict[int, ReservationKind] = {}
        """The locked accounts, each with its vote."""
        self.unlocked: list[int] = []
        """The accounts that were unlocked. The machine removes them from the list."""
        self.shortfalls = Shortfalls(self._has_debit, accounts.current_owner, woken.append)

    def blocked(
        self, account_id: str, votes: Collection[ReservationKind] = VOTES
    ) -> Blocked | None:
        """Return the wait for an account's lock, if one of these votes has it."""
        if self.locks:
            number = self._accounts.numbers.get(account_id)
            if number is not None and self.locks.get(number) in votes:
                return Blocked(number)
        return None

    def reserved_minor(self, kind: ReservationKind, account: int) -> int:
        """Return the sum of an account's reservations of one kind, except those in outboxes."""
        return self._sums[kind].get(account, 0)

    def returnable_minor(self, account: int) -> int:
        """Return the sum of an account's debits that may still come back."""
        sums = self._sums
        return self.sent_minor[account] + sum(sums[kind].get(account, 0) for kind in _RETURNABLE)

    def _has_debit(self, payer: int, sequence: int) -> bool:
        """Return whether an account has a debit at or before a sequence that may come back."""
        sequences_by_key = self._sequences.get(payer)
        if sequences_by_key is not None:
            oldest_sequence = next(iter(sequences_by_key.values()))
            if oldest_sequence <= sequence:
                return True
        return any(outbox.has_debit(payer, sequence) for outbox in self.outbox_debits)

    # --- evolve ---

    def add_accounts(self) -> None:
        """Append a 0 to `sent_minor` for each account that was opened since the last call."""
        count = len(self._accounts) - len(self.sent_minor)
        self.sent_minor.frombytes(bytes(count * self.sent_minor.itemsize))

    def add(
        self,
        kind: ReservationKind,
        account: int,
        amount_minor: int,
        key: IdempotencyKey,
        sequence: int,
    ) -> None:
        """Record what an event at this sequence set aside for the request with this key."""
        sums = self._sums[kind]
        sums[account] = sums.get(account, 0) + amount_minor
        if kind in _RETURNABLE:
            self._sequences.setdefault(account, {})[key] = sequence
        elif kind in VOTES:
            assert account not in self.locks, "one vote at a time"
            self.locks[account] = kind

    def remove(
        self,
        kind: ReservationKind,
        account: int,
        amount_minor: int,
        key: IdempotencyKey,
        *,
        is_undone: bool,
    ) -> None:
        """End a reservation. `is_undone` means that its request moved no money."""
        sums = self._sums[kind]
        remaining_minor = sums.pop(account) - amount_minor
        if remaining_minor:
            sums[account] = remaining_minor
        if kind in _RETURNABLE:
            del self._sequences[account][key]
            if not self._sequences[account]:
                del self._sequences[account]
            returned_minor = amount_minor if is_undone else 0
            self.shortfalls.resolved(account, returned_minor)
        elif kind in VOTES:
            del self.locks[account]
            self.unlocked.append(account)

    def post_sent(self, move: Move, payer: int, amount_minor: int) -> None:
        """Post the debit, return or settlement of a transfer in an outbox."""
        self._accounts.post_move(move, payer, amount_minor)
        # `move.incoming` is +1 for the debit, and -1 for its return or settlement.
        self.sent_minor[payer] += move.incoming * amount_minor

    def post_all_sent(self, move: Move, payers: Numbers, amounts_minor: Numbers) -> None:
        """Apply `post_sent` for each pair of payer and amount."""
        self._accounts.post_moves(move, payers, amounts_minor)
        self.add_sent(payers, move.incoming * amounts_minor)

    def add_sent(self, payers: Numbers, changes_minor: Numbers) -> None:
        """Change `sent_minor` for transfers that are already posted."""
        sent_minor = np.frombuffer(self.sent_minor, np.int64)  # a view, not a copy
        # Unlike `sent_minor[payers] += ...`, this adds every change of a payer that occurs twice.
        np.add.at(sent_minor, payers, changes_minor)

    def check(self) -> None:
        """Assert that the accounts' columns hold exactly what is recorded here."""
        expected_held = np.zeros(len(self.sent_minor), np.int64)
        for kind in HELD_KINDS:
            _add_sums(expected_held, self._sums[kind])
        expected_incoming = np.array(self.sent_minor, np.int64)
        for kind in _INCOMING_KINDS:
            _add_sums(expected_incoming, self._sums[kind])

        held = np.frombuffer(self._accounts.held_minor, np.int64)
        incoming = np.frombuffer(self._accounts.incoming_minor, np.int64)
        assert (held == expected_held).all(), "all that is set aside has a reservation"
        assert (incoming == expected_incoming).all(), "all that is set aside has a reservation"


def _add_sums(column: Numbers, sums_by_account: dict[int, int]) -> None:
    """Add each account's sum to its row of a column, in place.

    >>> column = np.array([1, 1, 1])
    >>> _add_sums(column, {2: 10, 0: 5})
    >>> column.tolist()
    [6, 1, 11]
    """
    accounts = np.fromiter(sums_by_account.keys(), np.int64)
    column[accounts] += np.fromiter(sums_by_account.values(), np.int64)
