"""Answers about recorded transfers: the steps of one, pages of all, and the unfinished ones.

A transfer within one partition is a single event. One between partitions has steps on both sides,
and each side records its own in the journal of its partition.
"""

from collections.abc import Iterable, Sequence
from heapq import merge
from typing import Annotated, Final, Literal, NotRequired, TypedDict

from msgspec import Meta

from contracts.coordination import COORDINATION_NAMES, Coordination, Step
from contracts.messages.queries import (
    StepRecord,
    TransferResponse,
    UnfinishedResponse,
    UnfinishedTransfer,
)
from contracts.money import format_amount
from contracts.postings import PAYING_STEPS
from proxy.problems import BY_REJECTION
from proxy.requests.instants import format_instant
from proxy.responses.representations import (
    CoordinationName,
    NextPage,
    PartitionNumber,
    PayeePartition,
    Timestamp,
    TransferCompleted,
    TransferFields,
    transfer_fields,
)

_START = "start"

StepName = Annotated[
    str,
    Meta(
        description=(
            "Steps that end in `credit` are taken by the payee's partition, all others by the"
            " payer's. With choreography, `start` takes the amount from the payer."
        ),
        extra_json_schema={"enum": [_START, *(step.name.lower() for step in Step)]},
    ),
]
Reason = Annotated[
    str,
    Meta(
        description="Error code, as in the transfer's own answer.",
        extra_json_schema={"enum": [kind.code for kind in BY_REJECTION.values()]},
    ),
]


class TransferStep(TypedDict):
    """A step of a transfer between partitions."""

    name: StepName
    partition: PartitionNumber
    sequence: Annotated[int, Meta(description="Sequence in that partition.")]
    at: Timestamp
    code: NotRequired[
        Annotated[
            Reason, Meta(description="Reason for which it was rejected, or undid the transfer.")
        ]
    ]


Steps = Annotated[
    list[TransferStep],
    Meta(
        description=(
            "Ordered by time. Empty for a transfer within one partition. The payee's newest steps"
            " may be missing for a moment. `status` does not depend on them."
        )
    ),
]


class _Recorded(TransferFields):
    """The fields that all recorded transfers have."""

    coordination: CoordinationName
    partition: PartitionNumber
    sequence: Annotated[int, Meta(description="Sequence of the deciding event, or of the start.")]
    to_partition: PayeePartition
    steps: Steps


class RecordedCompleted(TransferCompleted):
    """A completed transfer, with its steps."""

    steps: Steps


class RecordedRejected(_Recorded):
    """A transfer that was rejected or undone. No money moved."""

    status: Literal["rejected"]
    code: Reason
    detail: str
    rejected_at: Timestamp


class RecordedPending(_Recorded):
    """An unfinished transfer between partitions."""

    status: Literal["pending"]
    started_at: Timestamp


class Unfinished(TransferFields):
    """A transfer that was started and has no outcome yet."""

    coordination: CoordinationName
    partition: PartitionNumber
    sequence: Annotated[int, Meta(description="Sequence of its start.")]
    started_at: Timestamp
    age_ms: Annotated[int, Meta(description="Milliseconds from its start to `as_of`.")]
    last_step: Annotated[StepName, Meta(description="The newest step of the payer's side.")]


class UnfinishedTransfers(TypedDict):
    """The oldest unfinished transfers of all partitions, oldest first."""

    count: Annotated[int, Meta(description="Number of all unfinished transfers.")]
    as_of: Annotated[Timestamp, Meta(description="Time of this answer, by the proxy's clock.")]
    transfers: list[Unfinished]


class TransferSummary(TransferFields):
    """A transfer that has its outcome."""

    status: Literal["completed", "rejected"]
    code: Annotated[
        Reason | None, Meta(description="Reason for which it was rejected; null if it was not.")
    ]
    partition: PartitionNumber
    sequence: Annotated[int, Meta(description="Sequence of the outcome.")]
    at: Annotated[Timestamp, Meta(description="Time of the outcome.")]


class TransferPage(TypedDict):
    """A page of transfers."""

    transfers: Annotated[list[TransferSummary], Meta(description="The newest ones first.")]
    next_page_token: NextPage


def credited_at(credit_steps: Iterable[StepRecord]) -> int | None:
    """Return the sequence of the step by which the payee got the amount, None if it is missing."""
    return next((each.sequence for each in credit_steps if each.step in PAYING_STEPS), None)


def transfer_record(
    response: TransferResponse, credit_steps: Sequence[StepRecord], to_partition: int
) -> RecordedCompleted | RecordedRejected | RecordedPending:
    """Describe a recorded transfer. A completed one looks like the transfer's own answer."""
    steps = merge(response.steps, credit_steps, key=lambda each: (each.at_ms, _rank(each.step)))
    shared: _Recorded = {
        **transfer_fields(response),
        "coordination": COORDINATION_NAMES[response.coordination],
        "partition": response.partition,
        "sequence": response.sequence,
        "to_partition": to_partition,
        "steps": [_step(record) for record in steps],
    }
    at = format_instant(response.at_ms)
    if not response.is_finished:
        return {"status": "pending", **shared, "started_at": at}
    if response.rejection is None:
        is_one_event = response.coordination is Coordination.NONE
        return {
            "status": "completed",
            **shared,
            "balance": format_amount(response.balance_minor, response.currency),
            "to_sequence": response.sequence if is_one_event else credited_at(credit_steps),
            "completed_at": at,
        }
    reason = BY_REJECTION[response.rejection]
    return {
        "status": "rejected",
        **shared,
        "code": reason.code,
        "detail": reason.detail,
        "rejected_at": at,
    }


_BEGINNINGS: Final = frozenset(
    {None, Step.DEBIT, Step.TRY_DEBIT, Step.TRY_CREDIT, Step.PREPARE_DEBIT, Step.PREPARE_CREDIT}
)
_MIDDLES: Final = frozenset(
    {Step.CREDIT, Step.CONFIRM_DEBIT, Step.CONFIRM_CREDIT, Step.COMMIT_CREDIT}
)


def _rank(step: Step | None) -> int:
    """Return the place of a step among those of the other side in the same millisecond."""
    return 0 if step in _BEGINNINGS else 1 if step in _MIDDLES else 2


def _step(record: StepRecord) -> TransferStep:
    shown: TransferStep = {
        "name": _step_name(record.step),
        "partition": record.partition,
        "sequence": record.sequence,
        "at": format_instant(record.at_ms),
    }
    if record.reason is not None:
        shown["code"] = BY_REJECTION[record.reason].code
    return shown


def _step_name(step: Step | None) -> str:
    return _START if step is None else step.name.lower()


def unfinished_list(
    responses: Sequence[UnfinishedResponse], *, limit: int, now_ms: int
) -> UnfinishedTransfers:
    """Describe the oldest unfinished transfers of all partitions, with their ages at `now_ms`."""
    found = [(each, response.partition) for response in responses for each in response.transfers]
    found.sort(key=lambda pair: (pair[0].started_at_ms, pair[1], pair[0].started_sequence))
    return {
        "count": sum(response.count for response in responses),
        "as_of": format_instant(now_ms),
        "transfers": [_unfinished(each, place, now_ms) for each, place in found[:limit]],
    }


def _unfinished(transfer: UnfinishedTransfer, partition: int, now_ms: int) -> Unfinished:
    return {
        **transfer_fields(transfer),
        "coordination": COORDINATION_NAMES[transfer.coordination],
        "partition": partition,
        "sequence": transfer.started_sequence,
        "started_at": format_instant(transfer.started_at_ms),
        "age_ms": max(0, now_ms - transfer.started_at_ms),  # the writer's clock may be ahead
        "last_step": _step_name(transfer.last_step),
    }


def transfer_list(found: Sequence[TransferResponse], limit: int) -> TransferPage:
    """Describe a page of transfers."""
    token = None
    if len(found) == limit:
        rank = found[-1].rank
        token = f"{rank.at_ms}-{rank.partition}-{rank.sequence}"
    return {"transfers": [_summary(each) for each in found], "next_page_token": token}


def _summary(transfer: TransferResponse) -> TransferSummary:
    reason = transfer.rejection
    return {
        **transfer_fields(transfer),
        "status": "completed" if reason is None else "rejected",
        "code": None if reason is None else BY_REJECTION[reason].code,
        "partition": transfer.partition,
        "sequence": transfer.sequence,
        "at": format_instant(transfer.at_ms),
    }
