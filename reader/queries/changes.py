"""Looks up the changes to accounts since a given sequence."""

from collections.abc import Sequence

from contracts.limits import CHANGES_RESPONSE_CHANGES_MAX
from contracts.messages.changes import Change
from contracts.messages.queries import AccountChanges, Gap
from reader.core.changes import change_of
from reader.core.directory import Account
from reader.core.rows import StepRow
from reader.queries.history import History

AccountGap = tuple[Gap, Account | None]
"""A gap from the query, and its account's current state; None if the account is missing."""


def changed_accounts(
    history: History | None, gaps: Sequence[AccountGap], tip: int, limit: int
) -> list[AccountChanges | None]:
    """Return as many accounts, with their changes, as fit in one response.

    If `history` is None, return the accounts without changes.
    """
    found: list[AccountChanges | None] = []
    changes = 0
    for gap, account in gaps:
        if found and changes + limit > CHANGES_RESPONSE_CHANGES_MAX:
            break
        if account is None:
            found.append(None)
            continue
        changed = _changed_account(history, gap, account, tip, limit)
        changes += len(changed.changes)
        found.append(changed)
    return found


def _changed_account(
    history: History | None, gap: Gap, account: Account, tip: int, limit: int
) -> AccountChanges:
    after, rows = gap.after_sequence, None
    changes: list[Change] = []
    if history is not None and after is not None:
        rows = history.changes(account.number, after, tip, limit)
        held_minor = history.held_at(account.number, after) if rows else 0
        for row in rows or ():
            if isinstance(row, StepRow):
                held_minor = row.held_minor
            changes.append(change_of(row, account.number, gap.account_id, held_minor))
    return AccountChanges(
        currency=account.currency,
        overdraft_limit_minor=account.settings.overdraft_limit_minor,
        posted_minor=account.posted_minor,
        held_minor=account.held_minor,
        complete_after=tip if rows is None or after is None else min(after, tip),
        changes=changes,
        owner=account.settings.owner,
        status=account.settings.status,
    )
