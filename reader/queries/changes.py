"""Looks up the changes to accounts since a given sequence."""

from collections.abc import Sequence
from typing import Final

from msgspec import msgpack

from contracts.limits import (
    CALLER_LENGTH_MAX,
    CHANGES_QUERY_ACCOUNTS_MAX,
    CHANGES_RESPONSE_CHANGES_MAX,
    RESPONSE_BYTES_MAX,
)
from contracts.messages.changes import Change
from contracts.messages.queries import AccountChanges, Gap
from reader.core.changes import changes_to
from reader.core.directory import Account
from reader.queries.history import History

_CHANGES_BYTES_MAX: Final = RESPONSE_BYTES_MAX - CHANGES_QUERY_ACCOUNTS_MAX * (
    CALLER_LENGTH_MAX + 128
)
"""Size of the changes in a response. The rest is for the accounts' settings."""

AccountGap = tuple[Gap, Account | None]
"""A gap from the query, and its account's current state; None if the account is missing."""


def changed_accounts(
    history: History | None, gaps: Sequence[AccountGap], ids: Sequence[str], tip: int, limit: int
) -> list[AccountChanges | None]:
    """Return as many accounts, with their changes, as fit in one response.

    `ids` are the account ids by number. If `history` is None, return no changes.
    """
    found: list[AccountChanges | None] = []
    changes = size = 0
    for gap, account in gaps:
        if found and changes + limit > CHANGES_RESPONSE_CHANGES_MAX:
            break
        if account is None:
            found.append(None)
            continue
        missed = None
        if history is not None:
            missed = _missed(history, gap, account.number, ids, tip=tip, limit=limit)
        if missed and size + (added := len(msgpack.encode(missed))) > _CHANGES_BYTES_MAX:
            if size:
                break
            missed = None
        elif missed:
            size += added
        changed = _changed_account(gap, account, missed, tip)
        changes += len(changed.changes)
        found.append(changed)
    return found


def _missed(
    history: History, gap: Gap, account: int, ids: Sequence[str], *, tip: int, limit: int
) -> list[Change] | None:
    """Return the changes in a gap. Return None if none are wanted, or if they exceed `limit`."""
    if gap.after_sequence is None:
        return None
    after = gap.after_sequence - (gap.remaining > 0)
    rows = history.changes(account, after, tip, limit)
    if rows is None:
        return None
    changes: list[Change] = []
    held_minor = history.held_at(account, after) if rows else 0
    for row in rows:
        made = changes_to(account, row, ids, held_minor)
        held_minor = made[-1].held_minor
        changes += made[-gap.remaining :] if row.sequence == gap.after_sequence else made
    return changes if len(changes) <= limit else None


def _changed_account(
    gap: Gap, account: Account, changes: list[Change] | None, tip: int
) -> AccountChanges:
    after = gap.after_sequence
    return AccountChanges(
        currency=account.currency,
        overdraft_limit_minor=account.settings.overdraft_limit_minor,
        posted_minor=account.posted_minor,
        held_minor=account.held_minor,
        complete_after=tip if changes is None or after is None else min(after, tip),
        changes=changes or [],
        owner=account.settings.owner,
        status=account.settings.status,
        limits=account.settings.limits,
    )
