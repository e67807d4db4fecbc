"""Outcomes of the items of a batch, and of transfers that are sent over WebSocket.

Inside the proxy, a transfer's outcome is a one-byte outcome code (`Codes`). Clients get an object
instead (`TransferOutcome`), whose field `code` is an error code such as `insufficient_funds`.
"""

from collections.abc import Iterable
from http import HTTPStatus
from typing import Annotated, Final, Literal, NamedTuple, NotRequired, TypedDict

import numpy as np
from msgspec import Meta

from contracts.arrays import Mask
from contracts.messages.batches import COMPLETED, Codes
from contracts.messages.results import Result
from proxy.problems import (
    BY_REJECTION,
    INVALID_REQUEST,
    TOO_MANY_REQUESTS,
    ErrorCode,
    FieldProblem,
    Problem,
)
from proxy.requests.schemas import TransferRequest

_ERRORS_MAX: Final = len(TransferRequest.__struct_fields__)
"""Field errors reported per transfer, so that a small request cannot cause a huge response."""

# In the proxy, `Codes` hold COMPLETED, PENDING, INVALID, or the number of a `Rejection`.
# Only the proxy has the two codes below. From a writer, the same numbers mean SENT and DEFERRED.
PENDING: Final = 254
"""The transfer's outcome is not known yet."""
INVALID: Final = 253
"""The transfer failed validation, and was not sent to a writer."""


class OutcomeColumns(NamedTuple):
    """The outcomes of a batch as columns, in request order."""

    codes: Codes
    replayed: Mask
    """Whether each outcome is a replay of an earlier decision. False while it is pending."""


class _Outcome(TypedDict):
    """The fields common to the outcomes of transfers and of openings."""

    status: Annotated[
        Literal["completed", "rejected", "pending"],
        Meta(
            description=(
                "`pending` if the outcome was not known in time. Retry to get it. `rejected` with"
                " the code `idempotency_conflict` is no decline: an earlier request may have paid."
            )
        ),
    ]
    replayed: NotRequired[
        Annotated[
            bool,
            Meta(
                description=(
                    "`true` if this is a replay of the outcome of an earlier request; absent"
                    " otherwise. A replay changes nothing."
                )
            ),
        ]
    ]
    code: NotRequired[
        Annotated[ErrorCode, Meta(description="Stable error code, if it did not complete.")]
    ]
    detail: NotRequired[str]
    errors: NotRequired[Annotated[list[FieldProblem], Meta(description="The invalid fields.")]]


class TransferOutcome(_Outcome):
    """The outcome of one transfer."""

    transaction_id: Annotated[
        str | None, Meta(description="null if the transfer had no valid transaction id.")
    ]


class AccountOutcome(_Outcome):
    """The outcome of opening one account."""

    account_id: Annotated[str | None, Meta(description="null if the item had no valid id.")]


def code_of(result: Result | None) -> int:
    """Return the code of a result, or PENDING for None."""
    if result is None:
        return PENDING
    if result.rejection is None:
        return COMPLETED
    return result.rejection


def outcome_of(transaction_id: str, result: Result | None) -> TransferOutcome:
    """Describe the outcome of one transfer. `result` is None if it is not known."""
    outcome: TransferOutcome = {**BY_CODE[code_of(result)], "transaction_id": transaction_id}
    if result is not None and result.duplicate:
        outcome["replayed"] = True
    return outcome


def outcomes_of(transaction_ids: Iterable[str], columns: OutcomeColumns) -> list[TransferOutcome]:
    """Describe the outcomes of a batch, as `outcome_of` would for each of its transfers."""
    codes = columns.codes.tolist()
    # Most transfers complete, and a literal is faster than a copy from `BY_CODE`.
    outcomes: list[TransferOutcome] = [
        {"transaction_id": transaction_id, "status": "completed"}
        if code == COMPLETED
        else {**BY_CODE[code], "transaction_id": transaction_id}
        for transaction_id, code in zip(transaction_ids, codes, strict=True)
    ]
    replayed_rows = np.flatnonzero(columns.replayed)
    for row in replayed_rows.tolist():
        outcomes[row]["replayed"] = True
    return outcomes


def rejection_of(transaction_id: str | None, problem: Problem) -> TransferOutcome:
    """Describe a transfer that was not executed. It is pending if a retry may succeed."""
    return {"transaction_id": transaction_id, **_failure(problem)}


def account_outcome(account_id: str | None, result: Result | Problem | None) -> AccountOutcome:
    """Describe the opening of one account.

    `result` is a Problem if the command was not sent, and None if its outcome is not known.
    """
    if result is None:
        return {"account_id": account_id, "status": "pending"}
    if isinstance(result, Problem):
        return {"account_id": account_id, **_failure(result)}
    if result.rejection is not None:
        return account_outcome(account_id, Problem(BY_REJECTION[result.rejection]))
    if result.duplicate:
        return {"account_id": account_id, "status": "completed", "replayed": True}
    return {"account_id": account_id, "status": "completed"}


def _failure(problem: Problem) -> _Outcome:
    """Describe a problem as an outcome: pending if a retry may succeed, and otherwise rejected."""
    status = problem.kind.status
    may_succeed = status >= HTTPStatus.INTERNAL_SERVER_ERROR or status == TOO_MANY_REQUESTS.status
    outcome: _Outcome = {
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
