"""The outcomes of transfers that are sent in bulk or over WebSocket."""

from collections.abc import Iterable
from http import HTTPStatus
from typing import Annotated, Final, Literal, NamedTuple, NotRequired, TypedDict

import numpy as np
from msgspec import Meta
from numpy.typing import NDArray

from contracts.messages.batches import COMPLETED
from contracts.messages.results import Result
from proxy.problems import BY_REJECTION, INVALID_REQUEST, TOO_MANY_REQUESTS, FieldProblem, Problem
from proxy.requests.schemas import TransferRequest

_ERRORS_MAX: Final = len(TransferRequest.__struct_fields__)
"""Errors that are shown of one transfer. Otherwise small bodies could have very long answers."""


Codes = NDArray[np.uint8]
"""For each transfer COMPLETED, PENDING, INVALID, or the number of its `Rejection`."""

PENDING: Final = 254
INVALID: Final = 253


class BatchResult(NamedTuple):
    """The outcomes of a batch as columns, in request order."""

    codes: Codes
    replayed: NDArray[np.bool_]
    """Whether each outcome is a replay of an earlier decision. False while it is pending."""


class TransferOutcome(TypedDict):
    """The outcome of one transfer."""

    transaction_id: Annotated[
        str | None, Meta(description="null if the transfer came without a valid one.")
    ]
    status: Annotated[
        Literal["completed", "rejected", "pending"],
        Meta(
            description=(
                "`pending` if the outcome is not known in time. Send the transfer again to learn"
                " it."
            )
        ),
    ]
    replayed: NotRequired[
        Annotated[
            bool,
            Meta(
                description=(
                    "`true` if the transfer had already been decided and this is a replay of its"
                    " original outcome; absent otherwise. A replay moves no money."
                )
            ),
        ]
    ]
    code: NotRequired[
        Annotated[str, Meta(description="Stable name of the reason, if it was not completed.")]
    ]
    detail: NotRequired[str]
    errors: NotRequired[
        Annotated[list[FieldProblem], Meta(description="The fields that are wrong.")]
    ]


def code_of(result: Result | None) -> int:
    """Return the code of a result, which is None if it is not known."""
    if result is None:
        return PENDING
    return COMPLETED if result.rejection is None else result.rejection


def outcome_of(transaction_id: str, result: Result | None) -> TransferOutcome:
    """Describe the outcome of one transfer. `result` is None if it is not known."""
    outcome: TransferOutcome = {**BY_CODE[code_of(result)], "transaction_id": transaction_id}
    if result is not None and result.duplicate:
        outcome["replayed"] = True
    return outcome


def outcomes_of(transaction_ids: Iterable[str], result: BatchResult) -> list[TransferOutcome]:
    """Describe the outcomes of a batch."""
    outcomes: list[TransferOutcome] = [
        {**BY_CODE[code], "transaction_id": transaction_id}
        if code  # most are completed, and have less to copy
        else {"transaction_id": transaction_id, "status": "completed"}
        for transaction_id, code in zip(transaction_ids, result.codes.tolist(), strict=True)
    ]
    for index in np.flatnonzero(result.replayed).tolist():
        outcomes[index]["replayed"] = True
    return outcomes


def rejection_of(transaction_id: str | None, problem: Problem) -> TransferOutcome:
    """Describe why a transfer was not made. It is pending if the same one may succeed later."""
    status = problem.kind.status
    may_succeed = status >= HTTPStatus.INTERNAL_SERVER_ERROR or status == TOO_MANY_REQUESTS.status
    outcome: TransferOutcome = {
        "transaction_id": transaction_id,
        "status": "pending" if may_succeed else "rejected",
        "code": problem.kind.code,
        "detail": problem.detail,
    }
    if problem.errors:
        outcome["errors"] = problem.errors[:_ERRORS_MAX]
    return outcome


BY_CODE: Final[dict[int, TransferOutcome]] = {
    COMPLETED: {"transaction_id": None, "status": "completed"},
    PENDING: {"transaction_id": None, "status": "pending"},
    INVALID: rejection_of(None, Problem(INVALID_REQUEST)),
    **{reason: rejection_of(None, Problem(kind)) for reason, kind in BY_REJECTION.items()},
}
"""The outcome of each code, without a transaction id."""
