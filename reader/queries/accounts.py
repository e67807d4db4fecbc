"""Serves account queries: current and point-in-time state, statements, listings and totals.

Current state comes straight from the in-memory projection. The history is read in lookups.
"""

import asyncio
from bisect import bisect_right
from collections.abc import Iterator
from itertools import islice, repeat
from typing import Final

import numpy as np
from msgspec.structs import replace

from contracts.arrays import Numbers
from contracts.cursors import EventCursor
from contracts.limits import AMOUNT_MINOR_MAX, PAGE_ENTRIES_MAX
from contracts.messages.queries import (
    AccountQuery,
    AccountResponse,
    AccountsQuery,
    AccountsResponse,
    EntriesQuery,
    EntriesResponse,
    Entry,
    FundsQuery,
    FundsResponse,
    Missing,
    NotFound,
    Response,
    StatementQuery,
    TotalsQuery,
    TotalsResponse,
)
from contracts.totals import encode_totals
from reader.core.changes import entries_of
from reader.core.directory import Account
from reader.core.projection import Projection
from reader.core.rows import HOLDS, EntryRow, size_in_rows
from reader.queries.history import History
from reader.queries.lookups import FILTERED_ROWS_MAX, LOOKUP_ROWS_MAX, Lookup, Scan

_REWIND_SEARCHES: Final = 2
"""Searches for an account's past state: its balance and its holds."""

_MISSING_HEADROOM_MINOR: Final = 2**62
"""See `FundsResponse`."""


class AccountQueryHandler:
    """Serves queries about the accounts of one partition.

    An account whose owner differs from the query's is indistinguishable from a nonexistent one.
    """

    def __init__(self, partition: int, projection: Projection, history: History) -> None:
        """Read `history` only in lookups."""
        self._partition = partition
        self._projection = projection
        self._accounts = projection.accounts
        self._directory = projection.directory
        self._history = history

    def respond(
        self, query: AccountQuery | EntriesQuery | StatementQuery | AccountsQuery | TotalsQuery
    ) -> Response | Lookup | Scan:
        """Respond to a query whose required sequence has been reached."""
        if isinstance(query, StatementQuery):
            return self._statement(query)
        tip, at_ms = self._projection.cursor.tip.sequence, self._projection.at_ms
        is_open = query.at_ms is not None and query.at_ms >= at_ms
        if is_open and not (isinstance(query, EntriesQuery) and query.is_future):
            return NotFound(self._partition, tip, Missing.LATER_EVENT)
        if isinstance(query, TotalsQuery):
            return self._totals(query.at_ms, tip)
        if isinstance(query, AccountsQuery):
            if query.at_ms is None and (query.at_sequence is None or query.at_sequence >= tip):
                return self._list(query)
            return Scan(lambda: self._list_at(query))
        return self._one_account(query, tip)

    def _one_account(self, query: AccountQuery | EntriesQuery, tip: int) -> Response | Lookup:
        account = self._directory.account(query.account_id, query.owner)
        if account is None:
            return NotFound(self._partition, tip, Missing.ACCOUNT)
        if isinstance(query, EntriesQuery):
            searches = tip.bit_length() if query.order == "asc" else 1  # see `entries_after`
            rows = FILTERED_ROWS_MAX if query.is_filtered else query.limit
            rows += searches * self._history.search_rows
            return Lookup(lambda: self._entries_as_of(account, query, tip), rows)
        if query.at_ms is None and (query.at_sequence is None or query.at_sequence >= tip):
            return self._at_tip(account, query)
        return Lookup(
            lambda: self._account_as_of(account, query, tip),
            _REWIND_SEARCHES * self._history.search_rows,
        )

    def _statement(self, query: StatementQuery) -> Response | Lookup:
        """Return as many of the first entries in a range as fit in a page, in whole events."""
        account = self._directory.account(query.account_id, query.owner)
        if account is None:
            return NotFound(self._partition, self._projection.cursor.tip.sequence, Missing.ACCOUNT)

        def lookup() -> Response:
            entries: list[Entry] = []
            after, until = max(query.after_sequence, 0), query.min_sequence
            for row in self._history.entries_after(account.number, after, until, PAGE_ENTRIES_MAX):
                added = entries_of(account.number, row, self._accounts.account_ids)
                if len(entries) + len(added) > PAGE_ENTRIES_MAX:
                    break
                entries += added
            return EntriesResponse(self._partition, until, account.currency, entries, None)

        return Lookup(lookup, PAGE_ENTRIES_MAX + self._history.search_rows)

    def funds(self, query: FundsQuery) -> FundsResponse:
        """Return what many accounts can pay and receive now."""
        accounts, ids = self._accounts, query.account_ids.split(" ")
        numbers = np.fromiter(map(accounts.numbers.get, ids, repeat(-1)), np.int64, len(ids))
        found = np.flatnonzero(numbers >= 0)
        if query.owner is not None:
            owners = map(accounts.current_owner, numbers[found].tolist())
            found = found[np.fromiter(map(query.owner.__eq__, owners), np.bool_, len(found))]
        available, is_visible = np.zeros(len(ids), "<i8"), np.zeros(len(ids), np.bool_)
        headroom = np.full(len(ids), _MISSING_HEADROOM_MINOR, "<i8")
        available[found], headroom[found] = accounts.funds_and_headroom(numbers[found])
        allowance, is_visible[found] = np.full(len(ids), AMOUNT_MINOR_MAX, "<i8"), True
        if accounts.current_limits:
            self._apply_limits(numbers, headroom, allowance)
            allowance[~is_visible] = AMOUNT_MINOR_MAX
        return FundsResponse(
            available.tobytes(), headroom.tobytes(), allowance.tobytes(), is_visible.tobytes()
        )

    def _apply_limits(self, numbers: Numbers, headroom: Numbers, allowance: Numbers) -> None:
        """Lower the headroom and the allowance of those accounts that have limits."""
        accounts, at_ms = self._accounts, self._projection.at_ms
        for index, number in enumerate(numbers.tolist()):
            if (limits := accounts.current_limits.get(number)) is None:
                continue
            if limits.max_balance_minor is not None:
                used_minor = accounts.posted_minor[number] + accounts.incoming_minor[number]
                room_minor = max(limits.max_balance_minor - used_minor, 0)
                headroom[index] = min(room_minor, headroom.item(index))
            left_minor = accounts.spending.allowance_minor(accounts.account_ids[number], at_ms)
            if left_minor is not None:
                allowance[index] = max(left_minor, 0)

    def _list(self, query: AccountsQuery) -> AccountsResponse:
        limit = min(max(query.limit, 1), PAGE_ENTRIES_MAX)
        ids = islice(self._directory.ids_after(query.after_account_id, query.owner), limit)
        accounts = ((each, self._directory.account(each)) for each in ids)
        return AccountsResponse(
            {each: self._at_tip(account, query) for each, account in accounts if account}
        )

    def _at_tip(self, account: Account, query: AccountQuery | AccountsQuery) -> AccountResponse:
        """Return an account's current state. A query for a sequence is repeatable: no `spent`."""
        projection = self._projection
        response = self._account_response(account, projection.cursor.tip.sequence, projection.at_ms)
        if account.settings.limits.spending is None or query.at_sequence is not None:
            return response
        window = self._accounts.spending.windows[self._accounts.account_ids[account.number]]
        spent_minor = window.spent_at(projection.at_ms)
        return replace(response, spent_minor=spent_minor, spent_until_ms=window.ends_ms)

    async def _list_at(self, query: AccountsQuery) -> AccountsResponse | Lookup:
        """List the accounts that were open at a closed timestamp or sequence, as they were then."""
        limit = min(max(query.limit, 1), PAGE_ENTRIES_MAX)
        at_ms, at_sequence = query.at_ms, query.at_sequence or 0
        opened_count = (
            bisect_right(self._accounts.opened_sequence, at_sequence)
            if at_ms is None
            else bisect_right(self._accounts.opened_at_ms, at_ms)
        )
        ids: list[str] = []
        after, numbers = query.after_account_id, self._accounts.numbers
        while len(ids) < min(limit, opened_count):
            candidates = [*islice(self._directory.ids_after(after, query.owner), PAGE_ENTRIES_MAX)]
            if not candidates:
                break
            ids += (each for each in candidates if numbers[each] < opened_count)
            after = candidates[-1]
            await asyncio.sleep(0)  # noqa: TID251  # yields: it may skip a million newer accounts
        accounts = [(each, now) for each in ids[:limit] if (now := self._directory.account(each))]
        tip, rows = (
            self._projection.cursor.tip.sequence,
            _REWIND_SEARCHES * self._history.search_rows,
        )
        count = max(LOOKUP_ROWS_MAX // rows, 1)

        def rewound(page: dict[str, AccountResponse]) -> AccountsResponse | Lookup:
            """Return the page if it is complete, or else the lookup that extends it."""
            part = accounts[len(page) : len(page) + count]

            def lookup() -> AccountsResponse | Lookup:
                sequence = at_sequence if at_ms is None else self._history.sequence_at(at_ms, tip)
                then_ms = self._history.time_of(sequence)
                added = {
                    each: self._account_response(
                        self._rewind(now, sequence, tip), sequence, then_ms
                    )
                    for each, now in part
                }
                return rewound(page | added)

            return Lookup(lookup, rows * len(part)) if part else AccountsResponse(page)

        return rewound({})

    def _totals(self, at_ms: int, tip: int) -> TotalsResponse | Lookup:
        if (fork := self._projection.lineage.fork) and at_ms < fork.tip.at_ms:
            return TotalsResponse({})  # the parent responds for the inherited past
        currencies = [*self._accounts.currencies]

        def lookup() -> TotalsResponse:
            totals = self._history.totals_at(at_ms, tip, len(currencies))
            return TotalsResponse(dict(zip(currencies, map(encode_totals, totals), strict=False)))

        return Lookup(lookup, self._history.search_rows * (1 + len(currencies)))

    # --- in lookups, which may run in a thread ---

    def _account_as_of(self, account: Account, query: AccountQuery, tip: int) -> Response:
        sequence = tip
        if query.at_ms is not None:
            sequence = self._history.sequence_at(query.at_ms, tip)
        if query.at_sequence is not None:
            sequence = min(sequence, query.at_sequence)
        if sequence < account.opened_sequence:
            return NotFound(self._partition, max(sequence, 0), Missing.TIMESTAMP)
        then = self._rewind(account, sequence, tip)
        return self._account_response(then, sequence, self._history.time_of(sequence))

    def _rewind(self, account: Account, sequence: int, tip: int) -> Account:
        """Return an account as of a sequence, given its state at the tip.

        Only what has changed since is looked up, so a recent sequence needs no old segments.
        """
        history, number = self._history, account.number
        if account.settings.sequence > sequence:
            settings = history.settings_at(number, sequence)
            account = replace(account, settings=settings or self._accounts.opening_settings(number))
            if number in self._directory.memos:
                account = replace(account, memo=history.memo_at(number, sequence))
        if history.has_changed(number, sequence, tip):
            account = replace(account, posted_minor=history.posted_at(number, sequence))
        if history.has_changed(HOLDS + number, sequence, tip):
            account = replace(account, held_minor=history.held_at(number, sequence))
        return account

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
            limits=settings.limits,
            memo=account.memo,
        )

    def _entries_as_of(self, account: Account, query: EntriesQuery, tip: int) -> Response:
        """Return a page of the statement as of the query's timestamp, or else as of the tip."""
        sequence = tip if query.at_ms is None else self._history.sequence_at(query.at_ms, tip)
        limit = min(max(query.limit, 1), PAGE_ENTRIES_MAX)
        entries, cursor = self._entries(account.number, query, sequence, limit + 1)
        page, rest = entries[:limit], entries[limit:]
        if rest:
            last = page[-1]
            remaining = sum(entry.sequence == last.sequence for entry in rest)
            cursor = EventCursor(last.sequence, last.at_ms, remaining)
        return EntriesResponse(self._partition, sequence, account.currency, page, cursor)

    def _entries(
        self, account: int, query: EntriesQuery, tip: int, count: int
    ) -> tuple[list[Entry], EventCursor | None]:
        """Return the query's entries in its order: `count` or more, unless they are the last.

        If a filter reaches FILTERED_ROWS_MAX first, also return the last event that it examined.
        """
        entries: list[Entry] = []
        ids, from_ms = self._accounts.account_ids, query.from_ms or 0
        is_filtered, is_descending, examined = query.is_filtered, query.order == "desc", 0
        resumed = query.before_sequence if query.remaining > 0 else None
        for row in self._rows(account, query, tip, FILTERED_ROWS_MAX if is_filtered else count):
            if row.at_ms < from_ms:
                break
            added = entries_of(account, row, ids)
            if is_filtered:
                added = [entry for entry in added if _matches(entry, query)]
                examined += size_in_rows(row)
            if is_descending:
                added.reverse()
            if row.sequence == resumed:
                del added[: -query.remaining]
            entries += added
            if len(entries) >= count:
                break
            if examined >= FILTERED_ROWS_MAX:
                return entries, EventCursor(row.sequence, row.at_ms)
        return entries, None

    def _rows(self, account: int, query: EntriesQuery, tip: int, count: int) -> Iterator[EntryRow]:
        """Yield up to `count` rows of an account in the query's order, from its cursor on."""
        cursor, is_mid_event = query.before_sequence, query.remaining > 0
        if query.order == "desc":
            before = tip + 1 if cursor is None or cursor > tip else cursor + is_mid_event
            return self._history.entries_before(account, before, count)
        after = 0 if cursor is None else max(cursor - is_mid_event, 0)
        if query.from_ms is not None:
            after = max(after, self._history.sequence_at(query.from_ms - 1, tip))
        return self._history.entries_after(account, after, tip, count)


def _matches(entry: Entry, query: EntriesQuery) -> bool:
    direction = "debit" if entry.amount_minor < 0 else "credit"
    is_with_counterparty = query.counterparty_id in {None, entry.counterparty_id}
    return is_with_counterparty and query.direction in {None, direction}
