"""Derives account changes from rows.

A change is identical whether it is pushed as its event is projected or queried later.
"""

from typing import Final

from contracts.accounts import Accounts
from contracts.messages.changes import Change, Direction
from reader.core.rows import NO_ACCOUNT, EntryRow, TransferRow

_DEBIT: Final = Direction.DEBIT
_CREDIT: Final = Direction.CREDIT


def changes_of(row: TransferRow, accounts: Accounts) -> list[Change]:
    """Return the changes of a transfer that was just applied: the payer's, then the payee's.

    An account in another partition has none.
    """
    ids, held, payer, payee = accounts.account_ids, accounts.held_minor, row.payer, row.payee
    when, what = (row.sequence, row.at_ms), (row.transaction_id, row.amount_minor)
    debited, credited = row.payer_balance_minor, row.payee_balance_minor
    changes = []
    if payer != NO_ACCOUNT:
        changes.append(
            Change(ids[payer], *when, debited, held[payer], *what, _DEBIT, row.reference)
        )
    if payee != NO_ACCOUNT:
        changes.append(
            Change(ids[payee], *when, credited, held[payee], *what, _CREDIT, row.reference)
        )
    return changes


def change_of(row: EntryRow, account: int, account_id: str, held_minor: int) -> Change:
    """Return a row's change to one of its accounts, given the amount on hold at that time."""
    amount_minor, direction = row.amount_minor, Direction.CREDIT
    if isinstance(row, TransferRow):
        if account == row.payer:
            direction = Direction.DEBIT
    elif row.moved_minor:
        amount_minor = abs(row.moved_minor)
        if row.moved_minor < 0:
            direction = Direction.DEBIT
    else:
        amount_minor = abs(row.held_change_minor)
        direction = Direction.HOLD if row.held_change_minor > 0 else Direction.RELEASE
    return Change(
        account_id,
        row.sequence,
        row.at_ms,
        row.balance_of(account),
        held_minor,
        row.transaction_id,
        amount_minor,
        direction,
        row.reference,
    )
