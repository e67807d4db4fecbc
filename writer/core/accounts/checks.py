"""May this account pay, and may it receive? Every engine asks here.

    debit    lock ─▶ exists ─▶ open ───────▶ currency ─▶ funds, or a wait for them
    credit   lock ─▶ exists ─▶ not closed ─▶ currency ─▶ headroom

The checks run in the order of the Rejection enum, and the first failure wins. A debit that lacks
only money which may come back waits for it (`shortfalls`), and so does one that an overdue hold may
have failed. Funds in any other hold count as spent, because it may stay open for months.
"""

from collections.abc import Collection
from typing import Any, Final

import numpy as np

from contracts.accounts import Accounts
from contracts.limits import AMOUNT_MINOR_MAX
from contracts.messages.batches import Mask, Numbers
from contracts.messages.commands import AccountStatus, Transfer
from contracts.rejections import Rejection
from writer.core.accounts.open_holds import OpenHolds
from writer.core.accounts.reservations import HELD_KINDS, VOTES, Kind, Reservations
from writer.core.accounts.shortfalls import Debit, debit_of
from writer.core.rules import Awaits, Blocked

Verdict = Rejection | Blocked | Awaits | None
"""A rejection, what to wait for before checking again, or None for a pass."""

_OPEN: Final = AccountStatus.OPEN  # an enum's members cost more to look up
_CLOSED: Final = AccountStatus.CLOSED
_INSUFFICIENT_FUNDS: Final = Rejection.INSUFFICIENT_FUNDS
_DEPEND_ON_HOLDS: Final = frozenset({_INSUFFICIENT_FUNDS, Rejection.BALANCE_LIMIT_EXCEEDED})


# These two rules take minor units, as integers or as arrays. So both sides of each comparison must
# fit in 64 bits, which available funds and headroom may not.


def _has_funds(posted: Any, held: Any, overdraft_limit: Any, amount: Any) -> Any:
    return amount - overdraft_limit <= posted - held


def _has_headroom(posted: Any, incoming: Any, amount: Any) -> Any:
    return posted + incoming <= AMOUNT_MINOR_MAX - amount


class Checks:
    """The checks of one partition's accounts. They change nothing that events derive."""

    def __init__(self, accounts: Accounts, reservations: Reservations, holds: OpenHolds) -> None:
        self._accounts = accounts
        self._reservations = reservations
        self._holds = holds

    def debit(
        self, debit: Debit, reserves: Kind | None, *, waits_for: Collection[Kind] = VOTES
    ) -> Verdict:
        """Check a debit. One that must wait for funds takes its place among its payer's others.

        `reserves` is what the debit will set aside, and `waits_for` the locks that block it.
        """
        if blocked := self._reservations.blocked(debit.account_id, waits_for):
            return blocked
        reason = self._reject_debit(debit, reserves)
        return self._await_funds(debit, reason) or reason

    def credit(
        self, account_id: str, currency: str, amount_minor: int, reserves: Kind | None = None
    ) -> Rejection | None:
        """Check a credit. `reserves` is what it will set aside.

        A credit leaves the headroom that a 2PC vote relies on, so it need not wait for the lock.
        If it did, it would stall an inbox, and could deadlock with a vote that waits for the
        outcome of the credit's own transfer.
        """
        if reason := self.payee(account_id, currency):
            return reason
        accounts = self._accounts
        number = accounts.numbers[account_id]
        needed_minor = amount_minor + self._reservations.voted_credit_minor(number)
        posted, incoming = accounts.posted_minor[number], accounts.incoming_minor[number]
        if not _has_headroom(posted, incoming, needed_minor):
            return Rejection.BALANCE_LIMIT_EXCEEDED
        if reserves is None or self._fits(number, amount_minor, reserves):
            return None
        return Rejection.BALANCE_LIMIT_EXCEEDED

    def transfer(self, transfer: Transfer) -> Verdict:
        """Check the debit and the credit of a transfer within this partition."""
        payer_id, payee_id = transfer.from_account_id, transfer.to_account_id
        reservations = self._reservations
        if reservations.locks and (
            blocked := reservations.blocked(payer_id) or reservations.blocked(payee_id)
        ):
            return blocked
        if payer_id == payee_id:
            return Rejection.SAME_ACCOUNT
        debit = debit_of(transfer)
        of_payer = self._reject_debit(debit, None)
        of_payee = self.credit(payee_id, transfer.currency, transfer.amount_minor)
        reason = min(of_payer, of_payee) if of_payer and of_payee else of_payer or of_payee
        return self._await_funds(debit, reason) or reason

    def certainly_fine(
        self,
        numbers: Numbers,
        currency: str,
        paid_minor: Numbers,
        received_minor: Numbers,
        *,
        may_send: bool,
    ) -> Mask:
        """Return which accounts pass all debits and credits up to these totals, in any order.

        The transfers of any other account need the scalar checks, which may still pass them.
        `may_send` means that some of the debits go into an outbox.
        """
        accounts = self._accounts
        posted, held, incoming, overdraft_limit = accounts.limit_columns(numbers)
        is_fine: Mask = accounts.are_open_in(numbers, currency)
        is_fine &= _has_funds(posted, held, overdraft_limit, paid_minor)
        is_fine &= _has_headroom(posted, incoming, received_minor)
        if may_send:
            is_fine &= incoming <= AMOUNT_MINOR_MAX - paid_minor
        if contended := [*self._reservations.locks, *self._reservations.shortfalls.overtaken]:
            is_fine &= ~np.isin(numbers, contended)
        return is_fine

    def payer(self, account_id: str, currency: str) -> Rejection | None:
        """Run the first part of `debit`, which depends on no balance."""
        accounts = self._accounts
        number = accounts.numbers.get(account_id)
        if number is None:
            return Rejection.FROM_ACCOUNT_NOT_FOUND
        if accounts.status(number) is not _OPEN:
            return Rejection.FROM_ACCOUNT_NOT_OPEN
        return None if accounts.currency(number) == currency else Rejection.CURRENCY_MISMATCH

    def payee(self, account_id: str, currency: str) -> Rejection | None:
        """Run the first part of `credit`, which depends on no balance."""
        accounts = self._accounts
        number = accounts.numbers.get(account_id)
        if number is None:
            return Rejection.TO_ACCOUNT_NOT_FOUND
        if accounts.status(number) is _CLOSED:
            return Rejection.TO_ACCOUNT_CLOSED
        return None if accounts.currency(number) == currency else Rejection.CURRENCY_MISMATCH

    def settings(
        self, number: int, overdraft_limit_minor: int, status: AccountStatus
    ) -> Rejection | Awaits | None:
        """Check whether an account's balance and reservations allow new settings."""
        accounts = self._accounts
        posted, held = accounts.posted_minor[number], accounts.held_minor[number]
        is_empty = not (posted or held or accounts.incoming_minor[number])
        if _has_funds(posted, held, overdraft_limit_minor, 0) and (
            is_empty or status is not _CLOSED
        ):
            return None
        return self._holds.overdue(accounts.account_ids[number]) or Rejection.ACCOUNT_IN_USE

    def _reject_debit(self, debit: Debit, reserves: Kind | None) -> Rejection | None:
        if reason := self.payer(debit.account_id, debit.currency):
            return reason
        accounts, amount_minor = self._accounts, debit.amount_minor
        number = accounts.numbers[debit.account_id]
        posted, held = accounts.posted_minor[number], accounts.held_minor[number]
        if not _has_funds(posted, held, accounts.limit_minor[number], amount_minor):
            return _INSUFFICIENT_FUNDS
        if reserves is None or self._fits(number, amount_minor, reserves):
            return None
        return Rejection.BALANCE_LIMIT_EXCEEDED

    def _fits(self, number: int, amount_minor: int, kind: Kind) -> bool:
        """Return whether the column of a new reservation still fits in 64 bits.

        Funds and headroom don't guarantee this: they can be almost twice as large.
        """
        if kind in VOTES:
            return True
        column = self._accounts.held_minor if kind in HELD_KINDS else self._accounts.incoming_minor
        return column[number] + amount_minor <= AMOUNT_MINOR_MAX

    def _await_funds(self, debit: Debit, reason: Rejection | None) -> Awaits | None:
        """Return the wait that takes the place of a debit's outcome, if there is one."""
        shortfalls = self._reservations.shortfalls
        if reason in _DEPEND_ON_HOLDS and (awaits := self._holds.overdue(debit.account_id)):
            return awaits
        if reason is not _INSUFFICIENT_FUNDS and (reason or not shortfalls.payers):
            return None
        payer = self._accounts.numbers[debit.account_id]
        lacking_minor = debit.amount_minor - self._accounts.available_minor(payer)
        return shortfalls.admit(
            payer, debit, lacking_minor, self._reservations.returnable_minor(payer)
        )
