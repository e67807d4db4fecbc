"""Serves account queries: current and point-in-time state, statements and listings.

Current state comes straight from the in-memory projection. Historical lookups run in a thread.
"""

from itertools import islice

from contracts.limits import PAGE_ENTRIES_MAX
from contracts.messages.queries import (
    AccountQuery,
    AccountResponse,
    AccountsQuery,
    AccountsResponse,
    EntriesQuery,
    EntriesResponse,
    Entry,
    Missing,
    NotFound,
    Response,
)
from reader.core.directory import Account
from reader.core.projection import Projection
from reader.core.rows import EntryRow, StepRow
from reader.queries.history import History
from reader.queries.lookups import Lookups


class AccountQueryHandler:
    """Serves queries about the accounts of one partition.

    An account whose owner differs from the query's is indistinguishable from a nonexistent one.
    """

    def __init__(
        self, partition: int, projection: Projection, history: History, lookups: Lookups
    ) -> None:
        """Read `history` only in the thread of `lookups`."""
        self._partition = partition
        self._projection = projection
        self._accounts = projection.accounts
        self._directory = projection.directory
        self._history = history
        self._lookups = lookups

    async def respond(self, query: AccountQuery | EntriesQuery | AccountsQuery) -> Response:
        """Respond to a query whose required sequence has been reached."""
        if isinstance(query, AccountsQuery):
            return self._list(query)
        tip, at_ms = self._projection.cursor.tip.sequence, self._projection.at_ms
        if query.at_ms is not None and query.at_ms >= at_ms:
            return NotFound(self._partition, tip, Missing.LATER_EVENT)
        account = self._directory.account(query.account_id, query.owner)
        if account is None:
            return NotFound(self._partition, tip, Missing.ACCOUNT)
        if isinstance(query, EntriesQuery):
            return await self._lookups.run(
                lambda: self._entries_as_of(account, query, tip), query.owner
            )
        if query.at_ms is None and (query.at_sequence is None or query.at_sequence >= tip):
            return self._account_response(account, tip, at_ms)
        return await self._lookups.run(
            lambda: self._account_as_of(account, query, tip), query.owner
        )

    def _list(self, query: AccountsQuery) -> AccountsResponse:
        limit = min(max(query.limit, 1), PAGE_ENTRIES_MAX)
        ids = islice(self._directory.ids_after(query.after_account_id, query.owner), limit)
        accounts = ((each, self._directory.account(each)) for each in ids)
        tip, at_ms = self._projection.cursor.tip.sequence, self._projection.at_ms
        return AccountsResponse(
            {
                each: self._account_response(account, tip, at_ms)
                for each, account in accounts
                if account
            }
        )

    # --- in the thread ---

    def _account_as_of(self, account: Account, query: AccountQuery, tip: int) -> Response:
        sequence = tip
        if query.at_ms is not None:
            sequence = self._history.sequence_at(query.at_ms, tip)
        if query.at_sequence is not None:
            sequence = min(sequence, query.at_sequence)
        if sequence < account.opened_sequence:
            return NotFound(self._partition, max(sequence, 0), Missing.TIMESTAMP)
        settings = self._history.settings_at(account.number, sequence)
        then = account._replace(
            settings=settings or self._accounts.opening_settings(account.number),
            posted_minor=self._history.posted_at(account.number, sequence),
            held_minor=self._history.held_at(account.number, sequence),
        )
        return self._account_response(then, sequence, self._history.time_of(sequence))

    def _account_response(self, account: Account, sequence: int, at_ms: int) -> AccountResponse:
        settings = account.settings
        return AccountResponse(
            partition=self._partition,
            sequence=sequence,
            at_ms=at_ms,
            currency=account.currency,
            overdraft_limit_minor=settings.overdraft_limit_minor,
            posted_minor=account.posted_minor,
            held_minor=account.held_minor,
            owner=settings.owner,
            status=settings.status,
            settings_sequence=settings.sequence,
        )

    def _entries_as_of(self, account: Account, query: EntriesQuery, tip: int) -> Response:
        """Return a page of the statement as of the query's timestamp, or else as of the tip."""
        sequence = tip if query.at_ms is None else self._history.sequence_at(query.at_ms, tip)
        if sequence < account.opened_sequence:
            return NotFound(self._partition, sequence, Missing.TIMESTAMP)
        before = sequence + 1
        if query.before_sequence is not None:
            before = min(before, query.before_sequence)
        limit = min(max(query.limit, 1), PAGE_ENTRIES_MAX)
        page = self._history.page(account.number, before, query.from_ms or 0, limit)
        return EntriesResponse(
            partition=self._partition,
            sequence=sequence,
            currency=account.currency,
            entries=[self._entry(row, account.number) for row in page.rows],
            next_before_sequence=page.next_before_sequence,
        )

    def _entry(self, row: EntryRow, account: int) -> Entry:
        if isinstance(row, StepRow):
            counterparty_id, amount_minor = row.counterparty_id, row.moved_minor
        elif account == row.payer:
            counterparty_id = row.remote_id or self._accounts.account_ids[row.payee]
            amount_minor = -row.amount_minor
        else:
            counterparty_id = row.remote_id or self._accounts.account_ids[row.payer]
            amount_minor = row.amount_minor
        return Entry(
            sequence=row.sequence,
            at_ms=row.at_ms,
            transaction_id=row.transaction_id,
            counterparty_id=counterparty_id,
            amount_minor=amount_minor,
            balance_minor=row.balance_of(account),
            reference=row.reference,
        )
