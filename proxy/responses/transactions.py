"""Responses about transactions: their types, and the functions that build them.

They show the first payer's balance and no other, because the caller may not own the other accounts.
A transfer that captures a hold runs as a transaction, but is described as a transfer.
"""

from collections.abc import Sequence
from typing import Annotated, Literal, NotRequired, TypedDict

from msgspec import Meta

from contracts.messages.commands import LinkedTransfer, Transaction, Transfer
from contracts.messages.queries import TransferRecord, TransferResponse
from contracts.messages.results import Result
from contracts.money import currency_code, format_amount
from proxy.problems import BY_REJECTION, LegIndex, RejectionCode
from proxy.requests.fields import Reference
from proxy.requests.timestamps import format_timestamp
from proxy.responses.representations import (
    AccountId,
    Currency,
    FinalTimestamp,
    HoldId,
    Text,
    Timestamp,
    TransactionId,
    TransferCompleted,
    TransferPending,
    transfer_completed,
    transfer_pending,
)


class Leg(TypedDict):
    """One transfer of a transaction."""

    from_account_id: Annotated[AccountId, Meta(examples=["bank"])]
    to_account_id: AccountId
    amount: Text
    currency: Currency
    reference: Reference


class PartitionSequence(TypedDict):
    """A sequence at which a partition includes the transaction."""

    partition: int
    sequence: int


class _Fields(TypedDict):
    """The fields that define a transaction."""

    transaction_id: TransactionId
    transfers: list[Leg]
    hold_id: NotRequired[HoldId]


class _Journaled(_Fields):
    """A transaction, and the event that gave it its status."""

    partition: Annotated[int, Meta(description="Partition of the first payer.")]
    sequence: Annotated[int, Meta(description="Sequence of the outcome, or of the start.")]


class TransactionCompleted(_Journaled):
    """A transaction whose transfers have all completed durably."""

    status: Literal["completed"]
    balance: Annotated[Text, Meta(description="Posted balance of the first payer just after it.")]
    sequences: Annotated[
        list[PartitionSequence],
        Meta(
            description=(
                "One for each partition involved, in ascending order. Pass it as `min_sequence` in"
                " a stale read of an account in that partition."
            )
        ),
    ]
    completed_at: Timestamp


class TransactionPending(_Fields):
    """A transaction whose outcome is not known yet. Poll the URL in `Location` for it."""

    status: Literal["pending"]
    final_at: FinalTimestamp


class TransactionRejected(_Journaled):
    """A rejected transaction. None of its transfers moved money."""

    status: Literal["rejected"]
    code: RejectionCode
    detail: str
    leg: LegIndex | None
    rejected_at: Timestamp


class TransactionStarted(_Journaled):
    """An unfinished cross-partition transaction."""

    status: Literal["pending"]
    started_at: Timestamp


Transfers = Sequence[LinkedTransfer | TransferRecord]


def legs_of(transfers: Transfers) -> list[Leg]:
    """Describe the transfers of a transaction."""
    return [
        {
            "from_account_id": transfer.from_account_id,
            "to_account_id": transfer.to_account_id,
            "amount": format_amount(transfer.amount_minor, transfer.currency),
            "currency": currency_code(transfer.currency),
            "reference": transfer.reference,
        }
        for transfer in transfers
    ]


def _fields(transaction_id: str, transfers: Transfers, hold_id: str) -> _Fields:
    fields: _Fields = {"transaction_id": transaction_id, "transfers": legs_of(transfers)}
    if hold_id:
        fields["hold_id"] = hold_id
    return fields


def _completed(
    fields: _Fields, outcome: Result | TransferResponse, currency: str, partition: int
) -> TransactionCompleted:
    sequences = sorted([(partition, outcome.sequence), *outcome.sequences])
    return {
        "status": "completed",
        **fields,
        "balance": format_amount(outcome.balance_minor, currency),
        "partition": partition,
        "sequence": outcome.sequence,
        "sequences": [{"partition": each, "sequence": sequence} for each, sequence in sequences],
        "completed_at": format_timestamp(outcome.at_ms),
    }


def transaction_completed(
    command: Transaction, result: Result, partition: int
) -> TransactionCompleted:
    """Describe a completed transaction. `partition` is that of its first payer."""
    fields = _fields(command.transaction_id, command.transfers, command.hold_id)
    return _completed(fields, result, command.transfers[0].currency, partition)


def transaction_pending(command: Transaction, final_at: str) -> TransactionPending:
    """Describe a transaction whose outcome is not known yet."""
    fields = _fields(command.transaction_id, command.transfers, command.hold_id)
    return {"status": "pending", **fields, "final_at": final_at}


def capture_completed(command: Transaction, result: Result, partition: int) -> TransferCompleted:
    """Describe a completed transfer that captured a hold. `partition` is that of its payer."""
    payee = result.sequences[0] if result.sequences else (partition, result.sequence)
    completed = transfer_completed(_capture(command), result, partition, *payee)
    return {**completed, "hold_id": command.hold_id}


def capture_pending(command: Transaction, final_at: str) -> TransferPending:
    """Describe a transfer that names a hold, and whose outcome is not known yet."""
    return {**transfer_pending(_capture(command), final_at), "hold_id": command.hold_id}


def _capture(command: Transaction) -> Transfer:
    """Return the only transfer of a transaction."""
    (only,) = command.transfers
    return Transfer(
        only.from_account_id,
        only.to_account_id,
        only.amount_minor,
        only.currency,
        command.transaction_id,
        reference=only.reference,
    )


def transaction_record(
    response: TransferResponse,
) -> TransactionCompleted | TransactionRejected | TransactionStarted:
    """Describe a recorded transaction. A completed one equals the original response."""
    record = response.transaction
    assert record is not None
    fields = _fields(response.transaction_id, record.transfers, record.hold_id)
    shared: _Journaled = {**fields, "partition": response.partition, "sequence": response.sequence}
    at = format_timestamp(response.at_ms)
    if not response.is_finished:
        return {"status": "pending", **shared, "started_at": at}
    if response.rejection is None:
        return _completed(fields, response, response.currency, response.partition)
    reason = BY_REJECTION[response.rejection]
    return {
        "status": "rejected",
        **shared,
        "code": reason.code,
        "detail": reason.detail,
        "leg": record.rejected_index,
        "rejected_at": at,
    }
