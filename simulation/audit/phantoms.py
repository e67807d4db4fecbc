"""Checks that no transfer is rejected for funds because of another transfer that failed.

The payer must really have been short at some point between the request and the rejection: even if
every transfer that was in progress then, and failed later, had never been made.
"""

from collections import Counter

from contracts.identifiers import IdempotencyKey
from contracts.rejections import Rejection
from simulation.audit.books import Books, Funds, check
from simulation.cases import SHORT_WHILE_IN_TRANSIT


class Phantoms:
    """Notes when each transfer was first requested, and judges all rejections at the end."""

    def __init__(self, books: Books, cases: Counter[str]) -> None:
        self._books = books
        self._cases = cases
        self._requested_at: dict[IdempotencyKey, int] = {}
        """The index of the payer's latest `Funds` when the first request reached a queue."""

    def requested(self, key: IdempotencyKey) -> None:
        """Note that a queue has stored a request for a transfer."""
        payer = self._books.accounts.get(key[0])
        self._requested_at.setdefault(key, 0 if payer is None else len(payer.funds) - 1)

    def check(self) -> None:
        """Raise InvariantError for a phantom rejection. Every transfer must have its outcome."""
        for key, transfer in self._books.transfers.items():
            ending = transfer.ending
            if ending is None or ending.reason is not Rejection.INSUFFICIENT_FUNDS:
                continue
            during = [
                funds
                for funds in self._books.accounts[key[0]].funds[self._requested_at[key] :]
                if funds.sequence < ending.sequence
            ]
            self._cases[SHORT_WHILE_IN_TRANSIT] += any(funds.undecided for funds in during)
            check(
                min(map(_without_failures, during)) < transfer.content[2],
                f"{key} was rejected only for money that failed transfers had taken",
            )


def _without_failures(funds: Funds) -> int:
    """Return what would have been available without the transfers that failed later."""
    failed = (transfer for transfer in funds.undecided if transfer.payer == "kept")
    return funds.available_minor + sum(transfer.content[2] for transfer in failed)
