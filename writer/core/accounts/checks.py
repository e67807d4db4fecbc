"""May this account pay, and may it receive? Every engine asks here.

    debit    lock ─▶ exists ─▶ open ───────▶ currency ─▶ funds ─▶ spending limit, or a wait for them
    credit           exists ─▶ not closed ─▶ currency ─▶ maximum balance ─▶ headroom

The checks run in the order of the Rejection enum, and the first failure wins. A debit that lacks
only money which may come back waits for it (`shortfalls`), and so does one that an overdue hold may
have failed. Funds in any other hold count as spent, because it may stay open for months.
"""

from collections.abc import Collection
from typing import Any, Final

import numpy as np
from msgspec.structs import replace

from contracts.accounts import Accounts
from contracts.arrays import Mask, Numbers
from contracts.limits import AMOUNT_MINOR_MAX
from contracts.messages.commands import AccountStatus, Transfer
from contracts.rejections import Rejection
from writer.core.accounts.open_holds import OpenHolds
from writer.core.accounts.reservations import HELD_KINDS, VOTES, ReservationKind, Reservations
from writer.core.accounts.shortfalls import Debit, debit_of
from writer.core.rules import Awaits, Blocked

Verdict = Rejection | Blocked | Awaits | None
"""A rejection, what to wait for before checking again, or None for a pass."""

_OPEN: Final = AccountStatus.OPEN  # an enum's members cost more to look up
_CLOSED: Final = AccountStatus.CLOSED
_INSUFFICIENT_FUNDS: Final = Rejection.INSUFFICIENT_FUNDS
_SHORTFALLS: Final = frozenset({_INSUFFICIENT_FUNDS, Rejection.SPENDING_LIMIT_EXCEEDED})
_DEPEND_ON_HOLDS: Final = _SHORTFALLS | {Rejection.BALANCE_LIMIT_EXCEEDED}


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
        self,
        debit: Debit,
        reserves: ReservationKind | None,
        *,
        waits_for: Collection[ReservationKind] = VOTES,
    ) -> Verdict:
        """Check a debit. One that must wait for funds takes its place among its payer's others.

        `reserves` is what the debit will set aside, and `waits_for` the locks that block it.
        """
        if blocked := self._reservations.blocked(debit.account_id, waits_for):
            return blocked
        reason = self._reject_debit(debit, reserves)
        return self._await_funds(debit, reason) or reason

    def forced_debit(
        self, debit: Debit, *, waits_for: Collection[ReservationKind]
    ) -> Rejection | Blocked | None:
        """Check a debit that needs neither funds nor allowance, after `payer`.

        Only the 64-bit range bounds the balance, and the sum of what is spent.
        """
        if blocked := self._reservations.blocked(debit.account_id, waits_for):
            return blocked
        accounts, amount_minor = self._accounts, debit.amount_minor
        spent_minor = accounts.spending.spent_minor(debit.account_id, self._holds.due_ms)
        if spent_minor is not None and spent_minor + debit.spending_minor > AMOUNT_MINOR_MAX:
            return Rejection.BALANCE_LIMIT_EXCEEDED
        number = accounts.numbers[debit.account_id]
        posted, held = accounts.posted_minor[number], accounts.held_minor[number]
        fits = _has_funds(posted, held, AMOUNT_MINOR_MAX, amount_minor)  # the widest overdraft
        if fits and self._fits(number, amount_minor, ReservationKind.HELD_DEBIT):
            return None
        return Rejection.BALANCE_LIMIT_EXCEEDED

    def affordable(
        self, debit: Debit, *, waits_for: Collection[ReservationKind]
    ) -> Debit | Rejection | Blocked | Awaits:
        """Return the largest part of a debit that its payer can pay, after `payer`.

        A debit that isn't covered first waits for all that may come back.
        """
        if blocked := self._reservations.blocked(debit.account_id, waits_for):
            return blocked
        payer = self._accounts.numbers[debit.account_id]
        lacking_minor, _ = self._shortfall(payer, debit)
        if lacking_minor > 0 and (overdue := self._holds.overdue(debit.account_id)):
            return overdue
        returnable_minor = self._reservations.returnable_minor(payer)
        if awaits := self._reservations.shortfalls.admit(
            payer, debit, min(lacking_minor, returnable_minor), returnable_minor, takes_any=True
        ):
            return awaits
        amount_minor = debit.amount_minor - max(lacking_minor, 0)
        if amount_minor <= 0:
            has_funds = self._accounts.available_minor(payer) > 0
            return Rejection.SPENDING_LIMIT_EXCEEDED if has_funds else _INSUFFICIENT_FUNDS
        return replace(debit, amount_minor=amount_minor, spending_minor=amount_minor)

    def credit(
        self,
        account_id: str,
        currency: str,
        amount_minor: int,
        reserves: ReservationKind | None = None,
        *,
        exempt_minor: int = 0,
    ) -> Rejection | None:
        """Check a credit. `reserves` is what it will set aside.

        `exempt_minor` is the part that no maximum balance applies to: what the same transaction
        pays out again, and what `contracts.exemptions` exempts of a refund.

        A credit leaves the headroom that a 2PC vote relies on, so it need not wait for the lock.
        If it did, it would stall an inbox, and could deadlock with a vote that waits for the
        outcome of the credit's own transfer.
        """
        if reason := self.payee(account_id, currency):
            return reason
        accounts = self._accounts
        number = accounts.numbers[account_id]
        has_limits = number in accounts.current_limits
        if has_limits and not self._has_room(number, amount_minor - exempt_minor):
            return Rejection.MAX_BALANCE_EXCEEDED
        needed_minor = amount_minor
        if self._reservations.locks:
            needed_minor += self._reservations.reserved_minor(ReservationKind.CREDIT_VOTE, number)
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
        if reason is None and not reservations.shortfalls.payers:
            return None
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
        if accounts.current_limits and len(numbers):
            totals = zip(
                numbers.tolist(), paid_minor.tolist(), received_minor.tolist(), strict=True
            )
            is_fine &= [
                number not in accounts.current_limits
                or (self._has_room(number, received) and self._lacking_allowance(number, paid) <= 0)
                for number, paid, received in totals
            ]
        return is_fine

    def payer(
        self, account_id: str, currency: str, *, passes_freeze: bool = False
    ) -> Rejection | None:
        """Run the first part of `debit`, which depends on no balance."""
        accounts = self._accounts
        number = accounts.numbers.get(account_id)
        if number is None:
            return Rejection.FROM_ACCOUNT_NOT_FOUND
        status = accounts.statuses[number]
        if status != _OPEN and (status == _CLOSED or not passes_freeze):
            return Rejection.FROM_ACCOUNT_NOT_OPEN
        return None if accounts.currency(number) == currency else Rejection.CURRENCY_MISMATCH

    def payee(self, account_id: str, currency: str) -> Rejection | None:
        """Run the first part of `credit`, which depends on no balance."""
        accounts = self._accounts
        number = accounts.numbers.get(account_id)
        if number is None:
            return Rejection.TO_ACCOUNT_NOT_FOUND
        if accounts.statuses[number] == _CLOSED:
            return Rejection.TO_ACCOUNT_CLOSED
        return None if accounts.currency(number) == currency else Rejection.CURRENCY_MISMATCH

    def settings(
        self, number: int, overdraft_limit_minor: int, status: AccountStatus
    ) -> Rejection | Awaits | None:
        """Check whether an account's balance and reservations allow new settings."""
        accounts = self._accounts
        posted, held = accounts.posted_minor[number], accounts.held_minor[number]
        is_empty = not (posted or held or accounts.incoming_minor[number])
        is_lowered = overdraft_limit_minor < accounts.current_overdraft_minor[number]
        is_covered = not is_lowered or _has_funds(posted, held, overdraft_limit_minor, 0)
        if is_covered and (is_empty or status is not _CLOSED):
            return None
        return self._holds.overdue(accounts.account_ids[number]) or Rejection.ACCOUNT_IN_USE

    def _reject_debit(self, debit: Debit, reserves: ReservationKind | None) -> Rejection | None:
        if reason := self.payer(debit.account_id, debit.currency):
            return reason
        accounts, amount_minor = self._accounts, debit.amount_minor
        number = accounts.numbers[debit.account_id]
        posted, held = accounts.posted_minor[number], accounts.held_minor[number]
        if number in accounts.current_limits or not _has_funds(
            posted, held, accounts.current_overdraft_minor[number], amount_minor
        ):
            lacking_minor, reason = self._shortfall(number, debit)
            if lacking_minor > 0:
                return reason
        if reserves is None or self._fits(number, amount_minor, reserves):
            return None
        return Rejection.BALANCE_LIMIT_EXCEEDED

    def _shortfall(self, number: int, debit: Debit) -> tuple[int, Rejection]:
        """Return what a debit lacks in funds or allowance, if that is positive, and the reason.

        If it lacks both, the reason is one that no unfinished payment can take away.
        """
        # A hold that replaces a larger one needs no funds, even if its account is below its limit.
        available_minor = self._accounts.available_minor(number)
        funds_minor = debit.amount_minor - available_minor if debit.amount_minor > 0 else 0
        allowance_minor = self._lacking_allowance(number, debit.spending_minor)
        if funds_minor >= allowance_minor or funds_minor > self._reservations.returnable_minor(
            number
        ):
            return max(funds_minor, allowance_minor), _INSUFFICIENT_FUNDS
        return allowance_minor, Rejection.SPENDING_LIMIT_EXCEEDED

    def _lacking_allowance(self, number: int, spending_minor: int) -> int:
        """Return by how much an amount exceeds a spending limit; 0 if it doesn't."""
        accounts = self._accounts
        allowance = accounts.spending.allowance_minor(
            accounts.account_ids[number], self._holds.due_ms
        )
        if allowance is None or spending_minor <= 0:
            return 0
        # A vote may abort. Only a transfer's start gets past its lock, and is checked again later.
        voted_minor = self._reservations.reserved_minor(ReservationKind.DEBIT_VOTE, number)
        return max(spending_minor - allowance - voted_minor, 0)

    def _has_room(self, number: int, gain_minor: int) -> bool:
        """Return whether a limited account can gain an amount without exceeding its maximum.

        A posted debit keeps its room until it is settled, because its return can't be rejected. A
        held debit is still in the posted balance.
        """
        max_minor = self._accounts.current_limits[number].max_balance_minor
        if max_minor is None or gain_minor <= 0:
            return True
        reserved = self._reservations.reserved_minor
        reserved_minor = reserved(ReservationKind.CREDIT, number)
        reserved_minor += reserved(ReservationKind.CREDIT_VOTE, number)
        reserved_minor += reserved(ReservationKind.POSTED_DEBIT, number)
        reserved_minor += self._reservations.sent_minor[number]
        return self._accounts.posted_minor[number] + reserved_minor + gain_minor <= max_minor

    def _fits(self, number: int, amount_minor: int, kind: ReservationKind) -> bool:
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
        if reason not in _SHORTFALLS and (reason or not shortfalls.payers):
            return None
        payer = self._accounts.numbers[debit.account_id]
        lacking_minor, _ = self._shortfall(payer, debit)
        return shortfalls.admit(
            payer, debit, lacking_minor, self._reservations.returnable_minor(payer)
        )
