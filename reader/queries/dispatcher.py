"""Answers queries about one partition. Every answer agrees with all results pushed before it.

This module waits until the reader has reached what a query demands. The present then comes from the
projection in memory, and nothing is awaited while an answer is made from it. Look-ups in the past
run in a thread.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Final, assert_never

from msgspec import structs

from contracts.cursors import EventCursor
from contracts.limits import REPLAY_CHANGES_MAX, SEQUENCE_WAIT_MS
from contracts.messages.queries import (
    AccountChanges,
    AccountQuery,
    AccountsQuery,
    ChangesQuery,
    ChangesResponse,
    CreditStepsQuery,
    EntriesQuery,
    Missing,
    NotFound,
    OutcomesQuery,
    Overloaded,
    Query,
    Rank,
    Response,
    TransferQuery,
    TransfersQuery,
    UnfinishedQuery,
    decode_query,
    encode_response,
)
from contracts.postings import PAYING_STEPS
from infra.broker.port import BrokerError
from infra.runtime.waiting import Progress
from infra.storage.checked_file import CorruptFileError
from reader.core.projection import Projection
from reader.queries.accounts import AccountQueryHandler
from reader.queries.changes import changed_accounts
from reader.queries.history import History
from reader.queries.lookups import Lookups, OverloadedError
from reader.queries.transfers import TransferQueryHandler

QUERY_WAIT_S: Final = SEQUENCE_WAIT_MS / 1_000
"""Longest time that a query waits for events which this reader has not projected yet."""

_JOURNAL_END_S: Final = 0.5
"""Longest time that a query waits until NATS tells where the journal ends. The query may also ask
about accounts that are known."""

_CLAIM_WAIT_S: Final = 1.0
"""Longest time that a query for changes waits for the sequences that clients have named. They may
not exist."""


class QueryDispatcher:
    """The query side of one partition."""

    def __init__(
        self,
        partition: int,
        projection: Projection,
        projected: Progress,
        position: Progress,
        journal_end: Callable[[], Awaitable[int]],
        *,
        past: History,
        lookups: Lookups,
        on_damage: Callable[[CorruptFileError], None],
    ) -> None:
        """`projected` counts sequences. `position` and `journal_end` count stream sequences."""
        self._partition = partition
        self._projection = projection
        self._directory = projection.directory
        self._about_accounts = AccountQueryHandler(partition, projection, past, lookups)
        self.transfers = TransferQueryHandler(partition, projection, past, lookups)
        self._projected = projected
        self._position = position
        self._journal_end = journal_end
        self._past = past
        self._lookups = lookups
        self._on_damage = on_damage

    async def response_bytes(self, data: bytes) -> bytes | None:
        """Answer an encoded query. Return None if the past can't be read; the proxy retries."""
        try:
            return encode_response(await self.respond(decode_query(data)))
        except OverloadedError:
            return encode_response(Overloaded())
        except CorruptFileError as damage:
            self._on_damage(damage)
            return None

    async def respond(self, query: Query) -> Response:
        """Answer a query when the sequence that it demands is reached."""
        if cursor := self._page_cursor(query):
            owner = query.owner if isinstance(query, EntriesQuery) else None
            if missing := await self._verify(cursor, owner):
                return self._missing(missing)
        is_up_to_date = await _in_time(self._get_ready(query))
        if self._projected.reached < _demanded(query):
            return self._missing(Missing.SEQUENCE)
        if not (is_up_to_date or isinstance(query, ChangesQuery)) and self._is_unknown(query):
            return self._missing(Missing.SEQUENCE)
        return await self._response_now(query, is_up_to_date=is_up_to_date)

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
        if await self._lookups.in_past(lambda: self._is_replaced(cursor, tip), owner):
            return Missing.HISTORY
        return Missing.SEQUENCE if cursor.sequence > tip.sequence else None

    def _tip(self) -> EventCursor:
        return EventCursor(self._projection.cursor.tip.sequence, self._projection.at_ms)

    def _is_replaced(self, cursor: EventCursor, tip: EventCursor) -> bool:
        """Return whether a cursor is of another history. This reads files if it is before `tip`."""
        if cursor.sequence > tip.sequence:
            return cursor.at_ms < tip.at_ms  # a journal's time never runs backwards
        if cursor.sequence == tip.sequence:
            return cursor.at_ms != tip.at_ms
        return cursor.sequence < 1 or cursor.at_ms != self._past.time_of(cursor.sequence)

    async def _get_ready(self, query: Query) -> bool:
        """Wait for the sequence that a query demands, and for the journal's end if that is needed.

        Another reader may be ahead, and may have shown what this one does not know yet. So this one
        reads to the journal's end before it says that something doesn't exist. Return whether it
        may say so. If the end is unknown, it may say so of accounts, but not of payments.
        """
        await self._projected.reach(_demanded(query))
        if isinstance(query, ChangesQuery):
            await self._reach_claims(query)
        if not self._is_unknown(query):
            return True
        end = await self._end_now()
        if end is None:
            return isinstance(query, ChangesQuery)
        await self._position.reach(end)
        return True

    async def _end_now(self) -> int | None:
        """Return the last stream sequence of the journal; None if NATS doesn't tell in time."""
        with suppress(TimeoutError, BrokerError):
            async with asyncio.timeout(_JOURNAL_END_S):
                return await self._journal_end()
        return None

    async def _reach_claims(self, query: ChangesQuery) -> None:
        """Wait a moment for the newest sequence that clients say they have seen."""
        claimed = max((gap.after_sequence or 0 for gap in query.gaps), default=0)
        with suppress(TimeoutError):
            async with asyncio.timeout(_CLAIM_WAIT_S):
                await self._projected.reach(claimed)

    def _is_unknown(self, query: Query) -> bool:
        """Return whether a query asks for something that may be in the rest of the journal."""
        match query:
            case ChangesQuery():
                found = (self._directory.account(gap.account_id, gap.owner) for gap in query.gaps)
                return None in found
            case CreditStepsQuery(is_paid=True):
                steps = self.transfers.credit_steps(query).steps
                return not any(step.step in PAYING_STEPS for step in steps)
            case _:
                return False

    async def _response_now(  # noqa: PLR0911  # a case per kind
        self, query: Query, *, is_up_to_date: bool
    ) -> Response:
        match query:
            case AccountQuery() | EntriesQuery() | AccountsQuery():
                return await self._about_accounts.respond(query)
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
                return await self._response_changes(query, is_up_to_date=is_up_to_date)
            case _:
                assert_never(query)

    async def _response_changes(self, query: ChangesQuery, *, is_up_to_date: bool) -> Response:
        gaps = [(gap, self._directory.account(gap.account_id, gap.owner)) for gap in query.gaps]
        tip, limit = self._tip(), min(max(query.limit, 1), REPLAY_CHANGES_MAX)

        def look(past: History | None) -> list[AccountChanges | None]:
            accounts = changed_accounts(past, gaps, tip.sequence, limit)
            for at, (gap, found) in enumerate(zip(query.gaps, accounts, strict=False)):
                if found is None or gap.after_sequence is None or gap.after_ms is None:
                    continue
                if self._is_replaced(EventCursor(gap.after_sequence, gap.after_ms), tip):
                    accounts[at] = structs.replace(found, changes=[], is_replaced=True)
            return accounts

        afters = (gap.after_sequence for gap in query.gaps)
        if all(after is None or after >= tip.sequence for after in afters):
            accounts = look(None)
        else:
            accounts = await self._lookups.in_past(lambda: look(self._past))
        return ChangesResponse(self._partition, *tip, accounts, is_up_to_date)

    def _missing(self, missing: Missing) -> NotFound:
        return NotFound(self._partition, self._projection.cursor.tip.sequence, missing)


async def _in_time(progress: Awaitable[bool]) -> bool:
    """Return the result, or False after QUERY_WAIT_S."""
    try:
        async with asyncio.timeout(QUERY_WAIT_S):
            return await progress
    except TimeoutError:
        return False


def _demanded(query: Query) -> int:
    """Return the sequence that must be reached before a query is answered."""
    if isinstance(query, CreditStepsQuery | UnfinishedQuery | AccountsQuery | TransfersQuery):
        return 0
    if isinstance(query, AccountQuery) and query.at_sequence is not None:
        return max(query.min_sequence, query.at_sequence)
    return query.min_sequence
