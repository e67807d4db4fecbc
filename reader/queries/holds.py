"""Serves hold queries. Open holds are in memory; the others are found by key, on the event loop."""

from msgspec.structs import replace

from contracts.limits import PAGE_ENTRIES_MAX
from contracts.messages.queries import (
    HoldQuery,
    HoldResponse,
    HoldsQuery,
    HoldsResponse,
    HoldStatus,
    Missing,
    NotFound,
    Response,
)
from reader.core.projection import Projection
from reader.core.rows import Hold
from reader.queries.history import History


class HoldQueryHandler:
    """Serves queries about the holds of one partition, to the current owners of their accounts.

    A former owner can still retrieve a hold that was placed while it owned the account.
    """

    def __init__(self, partition: int, projection: Projection, history: History) -> None:
        self._partition = partition
        self._projection = projection
        self._open = projection.transactions.holds
        self._history = history

    def respond(self, query: HoldQuery | HoldsQuery) -> Response:
        """Respond to a query whose required sequence has been reached."""
        tip = self._projection.cursor.tip.sequence
        account = self._projection.directory.account(query.account_id, query.owner)
        if account is None:
            found = self._find_for_former_owner(query) if isinstance(query, HoldQuery) else None
            return found or NotFound(self._partition, tip, Missing.ACCOUNT)
        if isinstance(query, HoldQuery):
            found = self._find(query, account.currency)
            return found or NotFound(self._partition, tip, Missing.HOLD)
        limit = min(max(query.limit, 1), PAGE_ENTRIES_MAX)
        holds = self._open.after(query.account_id, query.after_hold_id, limit + 1)
        page = [self._response(hold, account.currency) for hold in holds[:limit]]
        next_after = page[-1].hold_id if len(holds) > limit else None
        return HoldsResponse(self._partition, tip, page, next_after)

    def _find_for_former_owner(self, query: HoldQuery) -> HoldResponse | None:
        accounts = self._projection.accounts
        number = accounts.numbers.get(query.account_id)
        if query.owner is None or number is None or number not in accounts.changed:
            return None
        found, opening = (
            self._find(query, accounts.currency(number)),
            accounts.opening_settings(number),
        )
        if found and self._history.was_owner(query.owner, number, opening, found.sequence):
            return found
        return None

    def _find(self, query: HoldQuery, currency: str) -> HoldResponse | None:
        if (hold := self._open.get(query.account_id, query.hold_id)) is not None:
            return self._response(hold, currency)
        if (row := self._history.ended_hold(query.account_id, query.hold_id)) is None:
            return None
        assert row.hold is not None
        response = self._response(row.replaced or row.hold, currency)
        if response.status is HoldStatus.REJECTED:
            return response
        return replace(
            response,
            closed_sequence=row.sequence,
            closed_at_ms=row.at_ms,
            transaction_id=row.transaction_id,
            replaced_by=row.hold.hold_id if row.replaced else "",
        )

    def _response(self, hold: Hold, currency: str) -> HoldResponse:
        return HoldResponse(
            partition=self._partition,
            sequence=hold.sequence,
            at_ms=hold.at_ms,
            account_id=hold.account_id,
            hold_id=hold.hold_id,
            amount_minor=hold.amount_minor,
            currency=currency,
            expires_at_ms=hold.expires_at_ms or None,
            memo=hold.memo,
            status=hold.status,
            rejection=hold.rejection,
            captured_minor=hold.captured_minor,
            replaces=hold.replaces,
        )
