"""Lists the changes of an account's status, owner, limits and metadata.

A request that changes nothing, such as a retry, has an event and a row too. It is left out, because
whoever "froze" a frozen account is not the one who froze it.
"""

from itertools import pairwise

from contracts.cursors import EventCursor
from contracts.limits import PAGE_ACCOUNT_CHANGES_MAX
from contracts.messages.commands import AccountStatus
from contracts.messages.queries import (
    Missing,
    NotFound,
    Settings,
    SettingsChange,
    SettingsQuery,
    SettingsResponse,
)
from reader.core.projection import Projection
from reader.core.rows import SettingsRow
from reader.queries.history import History
from reader.queries.lookups import Lookup


def list_settings(
    query: SettingsQuery, partition: int, projection: Projection, history: History
) -> NotFound | Lookup:
    """Return the lookup of a page, for a query whose required sequence has been reached."""
    tip = projection.cursor.tip.sequence
    account = projection.directory.account(query.account_id, query.owner)
    if account is None:
        return NotFound(partition, tip, Missing.ACCOUNT)
    opened = projection.accounts.opening_settings(account.number)
    opening = SettingsRow(
        sequence=opened.sequence,
        at_ms=projection.accounts.opened_at_ms[account.number],
        account=account.number,
        owner=opened.owner,
        overdraft_limit_minor=opened.overdraft_limit_minor,
        status=opened.status,
        limits=opened.limits,
    )
    limit = min(max(query.limit, 1), PAGE_ACCOUNT_CHANGES_MAX)
    before = tip + 1 if query.before is None else query.before.sequence

    def lookup() -> SettingsResponse:
        # One more row has the settings that the page's oldest change replaced.
        rows = history.settings_before(account.number, before, limit + 1)
        is_opening_missing = not rows or rows[-1].sequence != opening.sequence
        # The first change replaced the opening settings. Only an opening with metadata has a row.
        if len(rows) <= limit and is_opening_missing:
            rows.append(opening)
        changes = [
            SettingsChange(row.sequence, row.at_ms, row.caller, _settings(older), _settings(row))
            for row, older in pairwise(rows)
            if _settings(row) != _settings(older)
        ]
        next_before = None
        if rows[-1].sequence != opening.sequence:
            next_before = EventCursor(rows[-2].sequence, rows[-2].at_ms)
        return SettingsResponse(partition, tip, account.currency, changes, next_before)

    return Lookup(lookup, limit + history.search_rows)


def _settings(row: SettingsRow) -> Settings:
    status = AccountStatus(row.status)
    return Settings(status, row.owner, row.overdraft_limit_minor, row.limits, row.memo)
