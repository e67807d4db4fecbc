"""The funds check of a debit, given everything that the partition has set aside on its account.

Money in an outbox, in an unfinished leg or in a transaction's reservation may come back, so a debit
that lacks only such money waits (`shortfalls`). A client's hold counts as spent, because it may
stay open for months, unless it is overdue (`holds`).
"""

from collections import Counter
from collections.abc import Callable
from typing import Final

from contracts.accounts import Accounts
from contracts.identifiers import IdempotencyKey
from contracts.rejections import Rejection
from writer.core.idempotency import HasContent
from writer.core.protocols.legs import Legs
from writer.core.protocols.outbox import Outboxes
from writer.core.rules import Awaits, AwaitsFunds, Blocked
from writer.core.shortfalls import Debit, Shortfalls

_INSUFFICIENT_FUNDS: Final = Rejection.INSUFFICIENT_FUNDS  # an enum's member costs more to look up
_DEPEND_ON_HOLDS: Final = frozenset({_INSUFFICIENT_FUNDS, Rejection.BALANCE_LIMIT_EXCEEDED})


class Funds:
    """Tracks which money may come back to one partition's accounts, by account number."""

    def __init__(  # noqa: PLR0917  # the parts of a partition
        self,
        accounts: Accounts,
        legs: Legs,
        outboxes: Outboxes,
        wake: Callable[[AwaitsFunds], None],
        latest_sequence: Callable[[], int],
        overdue_holds: Callable[[str], Awaits | None],
    ) -> None:
        self._overdue_holds = overdue_holds
        self._accounts = accounts
        self._legs = legs
        self._outboxes = outboxes
        self._latest_sequence = latest_sequence
        self.shortfalls = Shortfalls(self._has_debit, wake)
        self._excluded_minor = Counter[int]()
        """What no debit waits for: clients' holds, and headroom reserved by transactions."""
        self._returnable: dict[int, dict[IdempotencyKey, int]] = {}
        """The debits that undecided transactions reserved, with their sequences, oldest first."""

    def awaits(self, transfer: HasContent, reason: Rejection | None) -> Awaits | None:
        """Return the wait that takes the place of a transfer's checked outcome, if it must wait."""
        if reason in _DEPEND_ON_HOLDS and (awaits := self._overdue_holds(transfer.from_account_id)):
            return awaits
        if reason is not _INSUFFICIENT_FUNDS and (reason or not self.shortfalls.payers):
            return None
        payer = self._accounts.numbers[transfer.from_account_id]
        return self._admit(payer, (transfer.transaction_id, transfer.amount_minor))

    def check(self, payer: int, debit: Debit) -> Rejection | Blocked | Awaits | None:
        """Check whether a debit can be reserved now; return None if it can.

        A payee's 2PC vote relies only on headroom, so its lock doesn't make the debit wait. That
        vote's transfer may be waiting for funds which the same transaction reserved elsewhere.
        """
        accounts, (_, amount_minor) = self._accounts, debit
        if payer in self._legs.locked and payer not in self._legs.voted_minor:
            return Blocked(payer)
        is_short = amount_minor > accounts.available_minor(payer)
        fits = accounts.fits_columns(payer, amount_minor, held=1, incoming=0)
        if (is_short or not fits) and (awaits := self._overdue_holds(accounts.account_ids[payer])):
            return awaits
        if (is_short or self.shortfalls.payers) and (awaits := self._admit(payer, debit)):
            return awaits
        if is_short:
            return _INSUFFICIENT_FUNDS
        return None if fits else Rejection.BALANCE_LIMIT_EXCEEDED

    def can_receive(self, payee: int, amount_minor: int) -> bool:
        """Return whether headroom can be reserved, without taking that of a 2PC vote."""
        accounts, voted_minor = self._accounts, self._legs.voted_minor.get(payee, 0)
        return amount_minor + voted_minor <= accounts.headroom_minor(payee) and (
            accounts.fits_columns(payee, amount_minor, held=0, incoming=1)
        )

    def exclude(self, account: int, change_minor: int) -> None:
        """Change the amount that is set aside on an account, but is not expected to come back."""
        if excluded_minor := self._excluded_minor.pop(account, 0) + change_minor:
            self._excluded_minor[account] = excluded_minor

    def reserved(self, payer: int, key: IdempotencyKey, sequence: int) -> None:
        """Note that a transaction reserved a debit."""
        self._returnable.setdefault(payer, {})[key] = sequence

    def ended(self, payer: int, key: IdempotencyKey, returned_minor: int) -> None:
        """Note that a transaction's debit was posted, or released with `returned_minor`."""
        del self._returnable[payer][key]
        if not self._returnable[payer]:
            del self._returnable[payer]
        self.shortfalls.resolved(payer, returned_minor)

    def _admit(self, payer: int, debit: Debit) -> AwaitsFunds | None:
        accounts = self._accounts
        set_aside_minor = accounts.incoming_minor[payer] + accounts.held_minor[payer]
        return self.shortfalls.admit(
            payer,
            debit,
            debit[1] - accounts.available_minor(payer),
            set_aside_minor - self._legs.reserved_minor[payer] - self._excluded_minor[payer],
            self._latest_sequence(),
        )

    def _has_debit(self, payer: int, sequence: int) -> bool:
        reserved = self._returnable.get(payer)
        return (
            (reserved is not None and next(iter(reserved.values())) <= sequence)
            or self._legs.has_debit(payer, sequence)
            or self._outboxes.has_debit(payer, sequence)
        )
