"""Responses about transactions, which take the form of their first transfers."""

from contracts.messages.queries import (
    TransactionRecord,
    TransferRecord,
    TransferResponse,
    UnfinishedTransfer,
)
from reader.core.rows import PostingsRow, TransactionState


def transaction_response(
    state: TransactionState, outcome: PostingsRow | None, partition: int
) -> TransferResponse:
    """Return the record of a transaction, given the row of its outcome if it has one."""
    first = state.transfers[0]
    transfers = [
        TransferRecord(
            each.from_account_id,
            each.to_account_id,
            each.amount_minor,
            each.currency,
            each.memo,
        )
        for each in state.transfers
    ]
    return TransferResponse(
        partition=partition,
        sequence=outcome.sequence if outcome else state.started_sequence,
        at_ms=outcome.at_ms if outcome else state.started_at_ms,
        to_account_id=first.to_account_id,
        amount_minor=first.amount_minor,
        currency=first.currency,
        rejection=state.rejection,
        balance_minor=state.balance_minor,
        coordination=state.coordination,
        is_finished=outcome is not None,
        steps=[],
        memo=first.memo,
        from_account_id=first.from_account_id,
        transaction_id=state.transaction_id,
        sequences=state.sequences,
        transaction=TransactionRecord(transfers, state.hold_id, state.rejected_index, state.terms),
    )


def unfinished_transaction(state: TransactionState) -> UnfinishedTransfer:
    """Return a transaction's line in the listing of unfinished transfers."""
    first = state.transfers[0]
    return UnfinishedTransfer(
        from_account_id=first.from_account_id,
        to_account_id=first.to_account_id,
        amount_minor=first.amount_minor,
        currency=first.currency,
        transaction_id=state.transaction_id,
        coordination=state.coordination,
        started_sequence=state.started_sequence,
        started_at_ms=state.started_at_ms,
        last_step=state.last_step,
        memo=first.memo,
    )
