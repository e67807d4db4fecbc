"""Serves transfer queries: by idempotency key, the newest, the unfinished, and their steps.

The newest transfers are looked up in a thread. A single transfer is looked up on the event loop,
which is faster than handing it to a thread.
"""

from contracts.accounts import Accounts
from contracts.coordination import Coordination, Step
from contracts.identifiers import IdempotencyKey
from contracts.limits import PAGE_ENTRIES_MAX
from contracts.messages.queries import (
    CreditStepsQuery,
    CreditStepsResponse,
    Missing,
    NotFound,
    OutcomesQuery,
    Rank,
    Response,
    StepRecord,
    TransferQuery,
    TransferResponse,
    TransfersQuery,
    TransfersResponse,
    UnfinishedQuery,
    UnfinishedResponse,
    UnfinishedTransfer,
)
from contracts.rejections import Rejection
from reader.core.projection import Projection
from reader.core.rows import OutcomeRow, RejectionRow, StepRow, TransferRow
from reader.queries.history import History
from reader.queries.lookups import Lookups


class TransferQueryHandler:
    """Serves queries about the transfers of one partition."""

    def __init__(
        self, partition: int, projection: Projection, history: History, lookups: Lookups
    ) -> None:
        self._partition = partition
        self._projection = projection
        self._accounts = projection.accounts
        self._history = history
        self._lookups = lookups

    # --- one transfer ---

    def transfer(self, query: TransferQuery) -> Response:
        """Return a transfer to the payer's current owner, or its owner when the transfer began.

        Other owners get the same response whether or not the account and the transfer exist.
        """
        key = (query.account_id, query.transaction_id)
        if query.owner is None or self._projection.directory.account(query.account_id, query.owner):
            return self._find(key) or self._no_transfer(query, Missing.TRANSFER)
        payer = self._accounts.numbers.get(query.account_id)
        if payer is not None and payer in self._accounts.changed and (found := self._find(key)):
            start = found.steps[0].sequence if found.steps else found.sequence
            opening = self._accounts.opening_settings(payer)
            settings = self._history.settings_at(payer, start) or opening
            # A rejection may be older than the account, and then it had no owner.
            if settings.owner == query.owner and start > opening.sequence:
                return found
        return self._no_transfer(query, Missing.VISIBLE_TRANSFER)

    def _find(self, key: IdempotencyKey) -> TransferResponse | None:
        transfer = self._projection.coordinated.unfinished(key)
        if transfer is not None:
            steps = transfer.start, transfer.newest
            return _step_response(*steps, self._partition, self._accounts, self._history)
        row = self._history.outcome(key)
        if row is None:
            return None
        return _outcome_response(row, self._partition, self._accounts, self._history)

    def _no_transfer(self, query: TransferQuery, missing: Missing) -> NotFound:
        is_early = query.at_ms is not None and query.at_ms >= self._projection.at_ms
        missing = Missing.LATER_EVENT if is_early else missing
        return NotFound(self._partition, self._projection.cursor.tip.sequence, missing)

    def outcomes(self, query: OutcomesQuery) -> TransfersResponse:
        """Return the transfers with these idempotency keys that have an outcome."""
        rows = self._history.outcomes(query.keys)
        return TransfersResponse(
            [_outcome_response(row, self._partition, self._accounts) for row in rows]
        )

    def credit_steps(self, query: CreditStepsQuery) -> CreditStepsResponse:
        """Return the steps that this partition took for a payee."""
        number = self._accounts.numbers.get(query.account_id)
        rows = self._history.credit_steps((query.from_account_id, query.transaction_id))
        steps = [
            _step_record(row, self._partition)
            for row in rows
            if row.account == number or row.unopened_id == query.account_id
        ]
        return CreditStepsResponse(self._partition, self._projection.cursor.tip.sequence, steps)

    # --- listings ---

    async def newest(self, query: TransfersQuery) -> Response:
        """Return the newest transfers that have an outcome."""
        tip, at_ms = self._projection.cursor.tip.sequence, self._projection.at_ms
        limit = min(max(query.limit, 1), PAGE_ENTRIES_MAX)

        def lookup() -> Response:
            before = tip + 1 if query.before is None else self._until(query.before, tip, at_ms)
            rows = self._history.outcomes_before(before, limit)
            return TransfersResponse(
                [_outcome_response(row, self._partition, self._accounts) for row in rows]
            )

        return await self._lookups.run(lookup)

    def _until(self, rank: Rank, tip: int, tip_ms: int) -> int:
        """Return the first sequence of this partition that does not come before a rank."""
        if rank.partition == self._partition:
            return min(rank.sequence, tip + 1)
        # Events of the same time are in the order of their partitions.
        last_ms = rank.at_ms - (self._partition > rank.partition)
        return min(self._history.sequence_at(min(max(last_ms, 0), tip_ms), tip), tip) + 1

    def unfinished(self, query: UnfinishedQuery) -> UnfinishedResponse:
        """Return the oldest transfers that were started here and have no outcome."""
        limit = min(max(query.limit, 0), PAGE_ENTRIES_MAX)
        tip, coordinated = self._projection.cursor.tip, self._projection.coordinated
        return UnfinishedResponse(
            partition=self._partition,
            sequence=tip.sequence,
            at_ms=tip.at_ms,
            count=coordinated.unfinished_count,
            transfers=[
                _unfinished_transfer(transfer.start, transfer.newest, self._accounts)
                for transfer in coordinated.oldest_unfinished(limit)
            ],
        )


# --- rows to responses ---


def _outcome_response(
    row: OutcomeRow, partition: int, accounts: Accounts, history: History | None = None
) -> TransferResponse:
    """Return the response for a finished transfer. Without `history`, it omits the steps."""
    match row:
        case TransferRow():
            return _completed(row, partition, accounts)
        case RejectionRow():
            return _rejected(row, partition)
        case StepRow():
            return _step_response(row, row, partition, accounts, history)


def _step_response(
    row: StepRow, newest: StepRow, partition: int, accounts: Accounts, history: History | None
) -> TransferResponse:
    """Return the response for a cross-partition transfer.

    `row` is its outcome, or its start while it is unfinished. `newest` is its latest step.
    """
    steps = [] if history is None else history.steps_until(newest)
    return TransferResponse(
        partition=partition,
        sequence=row.sequence,
        at_ms=row.at_ms,
        to_account_id=row.counterparty_id,
        amount_minor=row.amount_minor,
        currency=accounts.currency(row.account),
        rejection=Rejection(row.reason) if row.reason else None,
        balance_minor=row.balance_minor,
        coordination=Coordination(row.coordination),
        is_finished=row.is_outcome,
        steps=[_step_record(step, partition) for step in steps],
        reference=row.reference,
        from_account_id=accounts.account_ids[row.account],
        transaction_id=row.transaction_id,
    )


def _step_record(row: StepRow, partition: int) -> StepRecord:
    return StepRecord(
        step=Step(row.step) if row.step else None,
        partition=partition,
        sequence=row.sequence,
        at_ms=row.at_ms,
        reason=Rejection(row.reason) if row.reason else None,
    )


def _unfinished_transfer(start: StepRow, newest: StepRow, accounts: Accounts) -> UnfinishedTransfer:
    return UnfinishedTransfer(
        from_account_id=accounts.account_ids[start.account],
        to_account_id=start.counterparty_id,
        amount_minor=start.amount_minor,
        currency=accounts.currency(start.account),
        transaction_id=start.transaction_id,
        coordination=Coordination(start.coordination),
        started_sequence=start.sequence,
        started_at_ms=start.at_ms,
        last_step=Step(newest.step) if newest.step else None,
        reference=start.reference,
    )


def _completed(row: TransferRow, partition: int, accounts: Accounts) -> TransferResponse:
    return TransferResponse(
        partition=partition,
        sequence=row.sequence,
        at_ms=row.at_ms,
        to_account_id=accounts.account_ids[row.payee],
        amount_minor=row.amount_minor,
        currency=accounts.currency(row.payer),
        rejection=None,
        balance_minor=row.payer_balance_minor,
        coordination=Coordination.NONE,
        is_finished=True,
        steps=[],
        reference=row.reference,
        from_account_id=accounts.account_ids[row.payer],
        transaction_id=row.transaction_id,
    )


def _rejected(row: RejectionRow, partition: int) -> TransferResponse:
    return TransferResponse(
        partition=partition,
        sequence=row.sequence,
        at_ms=row.at_ms,
        to_account_id=row.payee_id,
        amount_minor=row.amount_minor,
        currency=row.currency,
        rejection=Rejection(row.reason),
        balance_minor=row.balance_minor,
        coordination=Coordination.NONE,
        is_finished=True,
        steps=[],
        reference=row.reference,
        from_account_id=row.payer_id,
        transaction_id=row.transaction_id,
    )
