"""The auditor's own rules for rejecting a transaction.

They yield every reason that is true in the books, with each transfer that could be blamed for it.
A partition may report any of them, and may accept its share only if there is none.
"""

from collections.abc import Iterator

from contracts.limits import AMOUNT_MINOR_MAX
from contracts.messages.commands import AccountStatus, LinkedTransfer
from contracts.rejections import Rejection
from simulation.audit.books import Books
from simulation.audit.records import Transaction

Fault = tuple[Rejection, int]
"""A reason, and the index of a transfer."""


def payer_faults(
    books: Books, transaction: Transaction, account_ids: set[str], at_ms: int
) -> set[Fault]:
    """Return the faults of the payers among some accounts."""
    return {
        (reason, index)
        for index, transfer in enumerate(transaction.command.transfers)
        if transfer.from_account_id in account_ids
        for reason in _of_payer(books, transaction, transfer, at_ms)
    }


def payee_faults(books: Books, transaction: Transaction, account_ids: set[str]) -> set[Fault]:
    """Return the faults of the payees among some accounts."""
    return {
        (reason, index)
        for index, transfer in enumerate(transaction.command.transfers)
        if transfer.to_account_id in account_ids
        for reason in _of_payee(books, transaction, transfer)
    }


def _of_payer(
    books: Books, transaction: Transaction, transfer: LinkedTransfer, at_ms: int
) -> Iterator[Rejection]:
    command, account_id = transaction.command, transfer.from_account_id
    is_first = account_id == command.from_account_id
    if not books.may_debit(command.caller, account_id):
        yield Rejection.ACCOUNT_NOT_OWNED
        return  # any other reason would tell the caller about a foreign account
    if not is_first and books.is_used((account_id, command.transaction_id)):
        yield Rejection.IDEMPOTENCY_CONFLICT
    if account_id == transfer.to_account_id:
        yield Rejection.SAME_ACCOUNT
    debit_minor = transaction.net_debit_minor(account_id)
    if is_first and command.hold_id:
        yield from _of_hold(books, (account_id, command.hold_id), debit_minor, at_ms)
        debit_minor = 0
    account = books.accounts.get(account_id)
    if account is None:
        yield Rejection.FROM_ACCOUNT_NOT_FOUND
        return
    if account.settings.status != AccountStatus.OPEN:
        yield Rejection.FROM_ACCOUNT_NOT_OPEN
    if account.opened.currency != transfer.currency:
        yield Rejection.CURRENCY_MISMATCH
    if debit_minor > account.available_minor:
        yield Rejection.INSUFFICIENT_FUNDS
    if debit_minor + account.held_minor > AMOUNT_MINOR_MAX:
        yield Rejection.BALANCE_LIMIT_EXCEEDED


def _of_hold(
    books: Books, key: tuple[str, str], debit_minor: int, at_ms: int
) -> Iterator[Rejection]:
    if reason := books.why_closed(key):
        yield reason
        return
    hold = books.holds[key]
    if hold.is_due(at_ms):
        yield Rejection.HOLD_EXPIRED
    if debit_minor > hold.command.amount_minor:
        yield Rejection.HOLD_EXCEEDED


def _of_payee(
    books: Books, transaction: Transaction, transfer: LinkedTransfer
) -> Iterator[Rejection]:
    account = books.accounts.get(transfer.to_account_id)
    if account is None:
        yield Rejection.TO_ACCOUNT_NOT_FOUND
        return
    if account.settings.status == AccountStatus.CLOSED:
        yield Rejection.TO_ACCOUNT_CLOSED
    if account.opened.currency != transfer.currency:
        yield Rejection.CURRENCY_MISMATCH
    if transaction.credits_minor(account.account_id) > books.unpromised_headroom(account):
        yield Rejection.BALANCE_LIMIT_EXCEEDED
