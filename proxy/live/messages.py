"""Server-to-client WebSocket messages: their types, and the functions that build them.

The OpenAPI schemas are generated from these types.
"""

from typing import Annotated, Final, Literal, NotRequired, TypedDict

from msgspec import Meta

from contracts.cursors import EventCursor
from contracts.memos import metadata_of, reference_of
from contracts.messages.changes import Change, Direction
from contracts.messages.queries import AccountChanges, ChangesResponse
from contracts.money import currency_code, format_amount
from contracts.timestamps import format_timestamp
from proxy.problems import ErrorCode, FieldProblem, Problem
from proxy.requests.fields import Metadata, Owner, Reference, Status
from proxy.responses.outcomes import TransferOutcome
from proxy.responses.representations import (
    ENTRY_KINDS,
    KIND_NAMES,
    AccountLimits,
    EntryTermsFields,
    PartitionNumber,
    Text,
    Timestamp,
    account_limits,
    add_entry_terms,
)

_NAMES: Final = {
    Direction.DEBIT: "debit",
    Direction.CREDIT: "credit",
    Direction.HOLD: "hold",
    Direction.RELEASE: "release",
}
"""Names of the directions. A settings change is sent as a state message instead."""

DirectionName = Annotated[
    str,
    Meta(
        description=(
            "`debit` and `credit` change the balance. `hold` and `release` change only `held`."
        ),
        extra_json_schema={"enum": list(_NAMES.values())},
    ),
]

KindName = Annotated[
    str,
    Meta(
        description=(
            f"{ENTRY_KINDS} `hold`, `void` and `expiry`: a hold of yours was placed or released."
            " A `transfer` or `transaction` between partitions may also hold its amount briefly."
        ),
        extra_json_schema={"enum": list(KIND_NAMES.values())},
    ),
]


class _AccountUpdate(TypedDict):
    """The fields common to state and change messages."""

    account_id: str
    currency: str
    balance: Annotated[Text, Meta(description="Posted balance.")]
    held: Text
    available: Text
    partition: PartitionNumber
    sequence: Annotated[int, Meta(description="Sequence in the account's partition.")]
    cursor: Annotated[
        str, Meta(description="Opaque. To resume after this message, send it in `from_cursor`.")
    ]
    at: Timestamp
    conflated: Annotated[
        bool, Meta(description="Whether changes before this message were skipped.")
    ]


class StateMessage(_AccountUpdate, AccountLimits):
    """An account's current state, sent on subscribing, after a replay and on a settings change."""

    type: Literal["state"]
    overdraft_limit: Text
    owner: Owner
    status: Status


class ChangeMessage(_AccountUpdate, EntryTermsFields):
    """One change to an account, with the resulting balances.

    A transaction makes one change for each of its transfers, all with the same `sequence`. So does
    a hold that replaces another: a `void`, and then a `hold`. Both show the final `held` and
    `available`.
    """

    type: Literal["change"]
    kind: KindName
    transaction_id: Annotated[str, Meta(description="Empty for `hold`, `void` and `expiry`.")]
    hold_id: Annotated[
        str, Meta(description="The hold that this change places or closes; otherwise empty.")
    ]
    counterparty_id: Annotated[
        str, Meta(description="The transfer's other account. Every debit and credit has one.")
    ]
    direction: DirectionName
    amount: Text
    reference: Reference
    metadata: Metadata
    intermediate: NotRequired[
        Annotated[
            bool,
            Meta(
                description=(
                    "True if another change of this account follows in the same event, or absent."
                    " The balances are then running totals: don't show them or act on them."
                )
            ),
        ]
    ]


class Unsubscribed(TypedDict):
    """Confirms that these accounts are no longer watched."""

    type: Literal["unsubscribed"]
    accounts: list[str]


class Transferred(TransferOutcome):
    """The outcome of a transfer that was sent on this connection."""

    type: Literal["outcome"]


class Pong(TypedDict):
    """The response to a `ping`."""

    type: Literal["pong"]


class LiveError(TypedDict):
    """An error. The connection stays open."""

    type: Literal["error"]
    code: ErrorCode
    title: str
    detail: str
    account_id: NotRequired[
        Annotated[str, Meta(description="The account whose subscription failed or ended.")]
    ]
    errors: NotRequired[list[FieldProblem]]


AccountMessage = StateMessage | ChangeMessage | LiveError
LiveMessage = AccountMessage | Transferred | Unsubscribed | Pong


def live_error(problem: Problem, account_id: str | None = None) -> LiveError:
    """Describe an error."""
    kind = problem.kind
    message: LiveError = {
        "type": "error",
        "code": kind.code,
        "title": kind.title,
        "detail": problem.detail,
    }
    if account_id is not None:
        message["account_id"] = account_id
    if problem.errors:
        message["errors"] = problem.errors
    return message


def state_message(
    account_id: str, found: AccountChanges, response: ChangesResponse, *, is_conflated: bool
) -> StateMessage:
    """Describe the state of an account from a reader's response."""
    at = (response.sequence, response.at_ms)
    balances = (found.posted_minor, found.held_minor)
    newest = Change(account_id, *at, *balances, "", 0, Direction.SETTINGS)
    return {
        "type": "state",
        **_account_update(response.partition, found, newest, is_conflated=is_conflated),
        "overdraft_limit": format_amount(found.overdraft_limit_minor, found.currency),
        **account_limits(found.limits, found.currency),
        "owner": found.owner,
        "status": found.status.name.lower(),
    }


def change_message(
    partition: int, settings: AccountChanges, change: Change, *, reads_all: bool = False
) -> ChangeMessage:
    """Describe a change of an account, to its owner or to a client that reads all accounts."""
    message: ChangeMessage = {
        "type": "change",
        **_account_update(partition, settings, change, is_conflated=False),  # type: ignore[typeddict-item]  # mypy wants the optional terms in it
        "kind": KIND_NAMES[change.kind],
        "transaction_id": change.transaction_id,
        "hold_id": change.hold_id,
        "counterparty_id": change.counterparty_id,
        "direction": _NAMES[change.direction],
        "amount": format_amount(change.amount_minor, settings.currency),
        "reference": reference_of(change.memo),
        "metadata": metadata_of(change.memo),
    }
    if change.remaining:
        message["intermediate"] = True
    add_entry_terms(message, change.account_id, change, reads_all=reads_all)
    return message


def _account_update(
    partition: int, settings: AccountChanges, change: Change, *, is_conflated: bool
) -> _AccountUpdate:
    available_minor = change.posted_minor - change.held_minor + settings.overdraft_limit_minor
    return {
        "account_id": change.account_id,
        "currency": currency_code(settings.currency),
        "balance": format_amount(change.posted_minor, settings.currency),
        "held": format_amount(change.held_minor, settings.currency),
        "available": format_amount(available_minor, settings.currency),
        "partition": partition,
        "sequence": change.sequence,
        "cursor": str(EventCursor(change.sequence, change.at_ms, change.remaining)),
        "at": format_timestamp(change.at_ms),
        "conflated": is_conflated,
    }
