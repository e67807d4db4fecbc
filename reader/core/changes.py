"""Derives account changes from rows.

A change is identical whether it is pushed as its event is projected or queried later.
"""

from collections.abc import Sequence
from typing import Final

from contracts.accounts import Accounts
from contracts.coordination import Step
from contracts.messages.changes import Change, Direction, Kind
from reader.core.rows import NO_ACCOUNT, EntryRow, StepRow, TransferRow

_DEBIT: Final = Direction.DEBIT
_CREDIT: Final = Direction.CREDIT
_TRANSFER: Final = Kind.TRANSFER
_RETURN: Final = Kind.RETURN


def changes_of(row: TransferRow, accounts: Accounts) -> list[Change]:
    """Return the changes of a transfer that was just applied: the payer's, then the payee's.

    An account in another partition has none.
    """
    held, payer, payee = accounts.held_minor, row.payer, row.payee
    changes = []
    if payer != NO_ACCOUNT:
        changes.append(_debit(row, accounts.account_ids, held[payer]))
    if payee != NO_ACCOUNT:
        changes.append(_credit(row, accounts.account_ids, held[payee]))
    return changes


def changes_to(account: int, row: EntryRow, ids: Sequence[str], held_minor: int) -> list[Change]:
    """Return a row's changes to one of its accounts, in order.

    `ids` are the account ids by number. `held_minor` is the amount on hold before the row.
    """
    if isinstance(row, StepRow):
        return [_step(row, ids[account])]
    return [(_debit if account == row.payer else _credit)(row, ids, held_minor)]


def _debit(row: TransferRow, ids: Sequence[str], held_minor: int) -> Change:
    return Change(
        ids[row.payer],
        row.sequence,
        row.at_ms,
        row.payer_balance_minor,
        held_minor,
        row.transaction_id,
        row.amount_minor,
        _DEBIT,
        row.reference,
        row.remote_id or ids[row.payee],
    )


def _credit(row: TransferRow, ids: Sequence[str], held_minor: int) -> Change:
    return Change(
        ids[row.payee],
        row.sequence,
        row.at_ms,
        row.payee_balance_minor,
        held_minor,
        row.transaction_id,
        row.amount_minor,
        _CREDIT,
        row.reference,
        row.remote_id or ids[row.payer],
        _RETURN if row.is_return else _TRANSFER,
    )


def _step(row: StepRow, account_id: str) -> Change:
    if row.moved_minor:
        direction = _CREDIT if row.moved_minor > 0 else _DEBIT
    else:
        direction = Direction.HOLD if row.held_change_minor > 0 else Direction.RELEASE
    return Change(
        account_id,
        row.sequence,
        row.at_ms,
        row.balance_minor,
        row.held_minor,
        row.transaction_id,
        abs(row.moved_minor or row.held_change_minor),
        direction,
        row.reference,
        row.counterparty_id,
        _RETURN if row.step == Step.REFUND else _TRANSFER,
    )
