"""Checks that nothing is rejected for funds because of a transfer or transaction that failed.

The payer must really have been short at some point between the request and the rejection: even if
every debit that was in progress then, and failed later, had never been made.
"""

from collections import Counter

from contracts.rejections import Rejection
from simulation.audit.books import Books, check
from simulation.audit.records import Funds
from simulation.cases import SHORT_WHILE_IN_TRANSIT


def hold_name(hold_id: str) -> str:
    """Return a name for a hold that is no transaction id."""
    return f"hold {hold_id}"


class Phantoms:
    """Notes when each debit was first requested, and judges all rejections at the end.

    A debit is identified by its payer and a name: a transaction id, or the `hold_name` of a hold.
    """

    def __init__(self, books: Books, cases: Counter[str]) -> None:
        self._books = books
        self._cases = cases
        self._requested_at: dict[tuple[str, str], int] = {}
        """The index of the payer's latest `Funds` when the first request reached a queue."""
        self._rejected: list[tuple[str, str, int, int]] = []
        """Payer, name, amount, and the number of the payer's `Funds` before the rejection."""

    def requested(self, payer_id: str, name: str) -> None:
        """Note that a queue has stored a request for a debit."""
        payer = self._books.accounts.get(payer_id)
        self._requested_at.setdefault((payer_id, name), len(payer.funds) - 1 if payer else 0)

    def rejected(self, payer_id: str, name: str, amount_minor: int) -> None:
        """Note that a hold, or a payer's net debit in a transaction, lacked funds just now."""
        count = len(self._books.accounts[payer_id].funds)
        self._rejected.append((payer_id, name, amount_minor, count))

    def check(self) -> None:
        """Raise InvariantError for a phantom rejection. Every debit must have its outcome."""
        for (payer_id, name), transfer in self._books.transfers.items():
            ending = transfer.ending
            if ending is not None and ending.reason is Rejection.INSUFFICIENT_FUNDS:
                history = self._books.accounts[payer_id].funds
                count = sum(funds.sequence < ending.sequence for funds in history)
                self._judge(payer_id, name, transfer.amount_minor, count)
        for rejection in self._rejected:
            self._judge(*rejection)

    def _judge(self, payer_id: str, name: str, amount_minor: int, count: int) -> None:
        during = self._books.accounts[payer_id].funds[self._requested_at[payer_id, name] : count]
        self._cases[SHORT_WHILE_IN_TRANSIT] += any(funds.undecided for funds in during)
        check(
            min(map(_without_failures, during)) < amount_minor,
            f"{payer_id}, {name} was rejected only for money that failed debits had taken",
        )


def _without_failures(funds: Funds) -> int:
    """Return what would have been available without the debits that failed later."""
    failed = (debit.amount_minor for debit in funds.undecided if debit.has_failed)
    return funds.available_minor + sum(failed)
