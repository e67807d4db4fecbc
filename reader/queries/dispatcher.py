"""Dispatches one partition's queries. Every response reflects all results pushed before it.

A query first waits until the reader has reached the journal's end, unless it may be stale, and the
sequence that it requires. Current state then comes from the in-memory projection, with no await
while the response is built. Historical lookups run in a thread.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, assert_never

from msgspec import structs

from contracts.cursors import EventCursor
from contracts.limits import REPLAY_CHANGES_MAX, SEQUENCE_WAIT_MS
from contracts.messages.feed import TIP_WAIT_MS, FeedQuery, TipQuery
from contracts.messages.queries import (
    AccountChanges,
    AccountQuery,
    AccountsQuery,
    AssetsQuery,
    AssetsResponse,
    ChangesQuery,
    ChangesResponse,
    ClockQuery,
    ClockResponse,
    CreditStepsQuery,
    EntriesQuery,
    FundsQuery,
    HoldQuery,
    HoldsQuery,
    Missing,
    NotFound,
    OutcomesQuery,
    Overloaded,
    Query,
    Rank,
    Response,
    StatementQuery,
    TotalsQuery,
    TransferQuery,
    TransfersQuery,
    UnfinishedQuery,
    decode_query,
    encode_response,
)
from contracts.postings import PAYING_STEPS
from infra.runtime.waits import Progress
from infra.storage.checked_file import CorruptFileError
from reader.core.projection import Projection
from reader.queries.accounts import AccountQueryHandler
from reader.queries.changes import changed_accounts
from reader.queries.feed import FeedQueryHandler, publisher_of
from reader.queries.history import History
from reader.queries.holds import HoldQueryHandler
from reader.queries.journal_cache import JournalCache
from reader.queries.lookups import Lookups, OverloadedError
from reader.queries.transfers import TransferQueryHandler

QUERY_WAIT_S: Final = SEQUENCE_WAIT_MS / 1_000
"""Longest time that a query waits for events which this reader has not projected yet."""

_WITHOUT_MIN_SEQUENCE: Final = (
    AssetsQuery,
    ClockQuery,
    CreditStepsQuery,
    FeedQuery,
    FundsQuery,
    TipQuery,
    TransfersQuery,
    UnfinishedQuery,
)


class QueryDispatcher:
    """The query side of one partition."""

    def __init__(
        self,
        partition: int,
        projection: Projection,
        projected: Progress,
        catch_up: Callable[[], Awaitable[None]],
        *,
        history: History,
        lookups: Lookups,
        on_damage: Callable[[CorruptFileError], None],
        journal: JournalCache,
    ) -> None:
        """`projected` counts sequences. `catch_up` is that of the partition's ReadIndex."""
        self._partition = partition
        self._projection = projection
        self._directory = projection.directory
        self._account_handler = AccountQueryHandler(partition, projection, history, lookups)
        self._hold_handler = HoldQueryHandler(partition, projection, history)
        self.transfers = TransferQueryHandler(partition, projection, history, lookups)
        publisher = publisher_of(projection.directory, self.transfers)
        self._feed = FeedQueryHandler(partition, journal, publisher)
        self._projected = projected
        self._catch_up = catch_up
        self._history = history
        self._lookups = lookups
        self._on_damage = on_damage

    async def response_bytes(self, data: bytes) -> bytes | None:
        """Respond to an encoded query. Return None if the history is damaged; the proxy resends."""
        try:
            return encode_response(await self.respond(decode_query(data)))
        except OverloadedError:
            return encode_response(Overloaded())
        except CorruptFileError as damage:
            self._on_damage(damage)
            return None

    async def respond(self, query: Query) -> Response:
        """Respond to a query once the events that it must reflect have been projected."""
        missing = Missing.JOURNAL_END
        try:
            async with asyncio.timeout(QUERY_WAIT_S):
                if self._needs_journal_end(query):
                    await self._catch_up()
                missing = Missing.SEQUENCE
                await self._projected.reach(_required_sequence(query))
        except TimeoutError:
            return self._missing(missing)
        if cursor := self._page_cursor(query):
            owner = query.owner if isinstance(query, EntriesQuery) else None
            if invalid := await self._verify(cursor, owner):
                return self._missing(invalid)
        return await self._respond_now(query)

    def _page_cursor(self, query: Query) -> EventCursor | None:
        """Return the event of this partition with which the client's previous page ended."""
        match query:
            case EntriesQuery(before_sequence=int(sequence), before_ms=int(at_ms)):
                return EventCursor(sequence, at_ms)
            case TransfersQuery(before=Rank() as rank) if rank.partition == self._partition:
                return EventCursor(rank.sequence, rank.at_ms)
            case _:
                return None

    async def _verify(self, cursor: EventCursor, owner: str | None) -> Missing | None:
        """Wait for the event of a cursor, and return what is wrong with it, if anything."""
        if cursor.at_ms >= self._projection.at_ms:  # another reader may be ahead of this one
            with suppress(TimeoutError):
                async with asyncio.timeout(QUERY_WAIT_S):
                    await self._projected.reach(cursor.sequence)
        tip = self._tip()
        if await self._lookups.run(lambda: self._is_replaced(cursor, tip), owner):
            return Missing.HISTORY
        return Missing.SEQUENCE if cursor.sequence > tip.sequence else None

    def _tip(self) -> EventCursor:
        return EventCursor(self._projection.cursor.tip.sequence, self._projection.at_ms)

    def _is_replaced(self, cursor: EventCursor, tip: EventCursor) -> bool:
        """Return whether a cursor belongs to a different history. Reads files if before `tip`."""
        if cursor.sequence > tip.sequence:
            return cursor.at_ms < tip.at_ms  # a journal's time never runs backwards
        if cursor.sequence == tip.sequence:
            return cursor.at_ms != tip.at_ms
        return cursor.sequence < 1 or cursor.at_ms != self._history.time_of(cursor.sequence)

    def _needs_journal_end(self, query: Query) -> bool:
        """Return whether a query must reflect events that this reader may not have read yet."""
        match query:
            case OutcomesQuery() | TotalsQuery() | StatementQuery():
                return False  # the response is immutable from the query's sequence on
            case TipQuery():
                return False  # a `FeedQuery` follows
            case UnfinishedQuery():
                return False  # operators need it most in an outage
            case ChangesQuery() | FundsQuery() | FeedQuery():
                return True
            case CreditStepsQuery(is_paid=True, consistency="linearizable"):
                steps = self.transfers.credit_steps(query).steps
                return not any(step.step in PAYING_STEPS for step in steps)
            case _:
                return query.consistency == "linearizable"

    async def _respond_now(self, query: Query) -> Response:  # noqa: C901, PLR0911, PLR0912  # a case per kind
        match query:
            case (
                AccountQuery() | EntriesQuery() | StatementQuery() | AccountsQuery() | TotalsQuery()
            ):
                return await self._account_handler.respond(query)
            case AssetsQuery():
                projection = self._projection
                return AssetsResponse({**projection.assets}, [*projection.accounts.currencies])
            case ClockQuery():
                return ClockResponse(*self._tip()[:2], self._projection.active_ms)
            case FundsQuery():
                return self._account_handler.funds(query)
            case TransferQuery():
                return self.transfers.transfer(query)
            case TransfersQuery():
                return await self.transfers.newest(query)
            case OutcomesQuery():
                return self.transfers.outcomes(query)
            case CreditStepsQuery():
                return self.transfers.credit_steps(query)
            case UnfinishedQuery():
                return self.transfers.unfinished(query)
            case ChangesQuery():
                return await self._respond_changes(query)
            case HoldQuery() | HoldsQuery():
                return self._hold_handler.respond(query)
            case FeedQuery() | TipQuery():
                return await self._respond_feed(query)
            case _:
                assert_never(query)

    async def _respond_feed(self, query: FeedQuery | TipQuery) -> Response:
        if isinstance(query, TipQuery):
            with suppress(TimeoutError):
                async with asyncio.timeout(TIP_WAIT_MS / 1_000):
                    await self._projected.reach(query.after_sequence + 1)
            return await self._respond_now(ClockQuery())
        found = await self._feed.respond(query, self._projection.cursor)
        return self._missing(found) if isinstance(found, Missing) else found

    async def _respond_changes(self, query: ChangesQuery) -> Response:
        gaps = [(gap, self._directory.account(gap.account_id, gap.owner)) for gap in query.gaps]
        tip, limit = self._tip(), min(max(query.limit, 1), REPLAY_CHANGES_MAX)
        ids = self._projection.accounts.account_ids

        def lookup(history: History | None) -> list[AccountChanges | None]:
            accounts = changed_accounts(history, gaps, ids, tip.sequence, limit)
            for at, (gap, found) in enumerate(zip(query.gaps, accounts, strict=False)):
                if found is None or gap.after_sequence is None or gap.after_ms is None:
                    continue
                if self._is_replaced(EventCursor(gap.after_sequence, gap.after_ms), tip):
                    accounts[at] = structs.replace(found, changes=[], is_replaced=True)
            return accounts

        afters = (gap.after_sequence for gap in query.gaps)
        is_split = any(gap.remaining for gap in query.gaps)
        if not is_split and all(after is None or after >= tip.sequence for after in afters):
            accounts = lookup(None)
        else:
            accounts = await self._lookups.run(lambda: lookup(self._history))
        return ChangesResponse(self._partition, tip.sequence, tip.at_ms, accounts)

    def _missing(self, missing: Missing) -> NotFound:
        return NotFound(self._partition, self._projection.cursor.tip.sequence, missing)


def _required_sequence(query: Query) -> int:
    """Return the sequence that must be reached before a query is served."""
    if isinstance(query, _WITHOUT_MIN_SEQUENCE):
        return 0
    if isinstance(query, AccountQuery) and query.at_sequence is not None:
        return max(query.min_sequence, query.at_sequence)
    return query.min_sequence
