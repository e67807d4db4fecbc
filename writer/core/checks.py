"""The account checks that can reject a transfer: status, currency, funds check and headroom.

They run in the order of the Rejection enum, and the first failure wins. Batches use a vectorised
funds check, `Accounts.are_sufficient`, and fall back to these.
"""

from typing import Final

from contracts.accounts import Accounts
from contracts.messages.commands import AccountStatus, Transfer
from contracts.protocols.lifecycle import Move
from contracts.rejections import Rejection

_OPEN: Final = AccountStatus.OPEN  # an enum's members cost more to look up
_CLOSED: Final = AccountStatus.CLOSED


def check_transfer(accounts: Accounts, transfer: Transfer) -> Rejection | None:
    """Check a transfer within this partition; return its rejection, or None if it passes."""
    if transfer.from_account_id == transfer.to_account_id:
        return Rejection.SAME_ACCOUNT
    payer = accounts.numbers.get(transfer.from_account_id)
    if payer is None:
        return Rejection.FROM_ACCOUNT_NOT_FOUND
    payee = accounts.numbers.get(transfer.to_account_id)
    if payee is None:
        return Rejection.TO_ACCOUNT_NOT_FOUND
    changed = accounts.changed
    if payer in changed and changed[payer].status is not _OPEN:
        return Rejection.FROM_ACCOUNT_NOT_OPEN
    if payee in changed and changed[payee].status is _CLOSED:
        return Rejection.TO_ACCOUNT_CLOSED
    if not accounts.currency(payer) == transfer.currency == accounts.currency(payee):
        return Rejection.CURRENCY_MISMATCH
    if transfer.amount_minor > accounts.available_minor(payer):
        return Rejection.INSUFFICIENT_FUNDS
    if transfer.amount_minor > accounts.headroom_minor(payee):
        return Rejection.BALANCE_LIMIT_EXCEEDED
    return None


def check_leg(
    accounts: Accounts, account_id: str, move: Move, amount_minor: int, currency: str
) -> Rejection | None:
    """Check one leg of a cross-partition transfer; return its rejection, or None if it passes."""
    number = accounts.numbers.get(account_id)
    if number is None:
        if move.receives:
            return Rejection.TO_ACCOUNT_NOT_FOUND
        return Rejection.FROM_ACCOUNT_NOT_FOUND
    if not move.receives and accounts.status(number) is not _OPEN:
        return Rejection.FROM_ACCOUNT_NOT_OPEN
    if move.receives and accounts.status(number) is _CLOSED:
        return Rejection.TO_ACCOUNT_CLOSED
    if accounts.currency(number) != currency:
        return Rejection.CURRENCY_MISMATCH
    if not move.receives and amount_minor > accounts.available_minor(number):
        return Rejection.INSUFFICIENT_FUNDS
    if move.receives and amount_minor > accounts.headroom_minor(number):
        return Rejection.BALANCE_LIMIT_EXCEEDED
    if not accounts.fits_columns(number, amount_minor, held=move.held, incoming=move.incoming):
        return Rejection.BALANCE_LIMIT_EXCEEDED
    return None
