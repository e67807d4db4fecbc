"""Responses that list an account's rejections and its changes."""

from typing import Annotated, Final, NotRequired, TypedDict, cast

from msgspec import Meta

from contracts.cursors import EventCursor
from contracts.memos import metadata_of, reference_of
from contracts.messages.changes import Kind
from contracts.messages.queries import (
    RejectedItem,
    RejectionsResponse,
    Settings,
    SettingsChange,
    SettingsResponse,
)
from contracts.money import currency_code, format_amount
from contracts.timestamps import format_timestamp
from proxy.problems import BY_REJECTION, HOLD_DETAILS, RejectionCode
from proxy.requests.fields import Metadata, Owner, Reference, Status
from proxy.requests.page_tokens import ACCOUNT_CHANGES, REJECTIONS, PageToken
from proxy.responses.representations import (
    KIND_NAMES,
    STATUS_NAMES,
    AccountId,
    AccountLimits,
    Currency,
    HoldId,
    Number,
    PartitionNumber,
    RefundFields,
    SpendingLimit,
    Text,
    Timestamp,
    TransactionId,
    account_limits,
)

_OTHER_TRANSFER_FAILED: Final = "Another transfer of this transaction failed."

_PageToken = Annotated[str | None, Meta(description="null on the last page.")]
_VisibleOwner = Annotated[
    Owner | None,
    Meta(description="null for another client, unless you have the scope `every-account`."),
]


class Rejection(RefundFields):
    """A rejected transfer or hold. A transaction has one for each of the account's debits."""

    sequence: Annotated[int, Meta(description="The transfers of one transaction share it.")]
    at: Timestamp
    kind: Annotated[
        str,
        Meta(
            description=(
                "`transfer`: a single transfer. `transaction`: one of a transaction's transfers."
                " `capture`: a payment from one of the account's holds. `hold`: a request for one."
            ),
            extra_json_schema={"enum": ["transfer", "transaction", "capture", "hold"]},
        ),
    ]
    code: Annotated[
        RejectionCode | None,
        Meta(
            description="Why it was rejected; null if another transfer of its transaction failed."
        ),
    ]
    detail: Annotated[str, Meta(description="The reason in words, which may change.")]
    transaction_id: Annotated[TransactionId | None, Meta(description="null for a hold.")]
    to_account_id: Annotated[AccountId | None, Meta(description="null for a hold.")]
    hold_id: Annotated[HoldId | None, Meta(description="null except for a hold or a capture.")]
    amount: Text
    currency: Annotated[Currency, Meta(description="That of the request, which may be wrong.")]
    reference: Reference
    metadata: Metadata
    force: NotRequired[Annotated[bool, Meta(description="True for a forced debit, or absent.")]]


class RejectionPage(TypedDict):
    """A page of an account's rejections."""

    account_id: AccountId
    partition: PartitionNumber
    sequence: Number
    rejections: Annotated[list[Rejection], Meta(description="Newest first.")]
    complete_from: Annotated[
        Timestamp | None,
        Meta(
            description=(
                "null if the listing has all of the account's rejections. Otherwise it lacks those"
                " before this time, which an earlier release recorded. Use the last page's value."
            )
        ),
    ]
    next_page_token: _PageToken


class AccountSettings(AccountLimits):
    """All that a request can change about an account."""

    status: Status
    owner: _VisibleOwner
    overdraft_limit: Text
    metadata: Metadata


class PreviousSettings(TypedDict, total=False):
    """The values that a change replaced. A setting that it left as it was is absent."""

    status: Status
    owner: _VisibleOwner
    overdraft_limit: Text
    max_balance: Text | None
    spending_limit: SpendingLimit | None
    metadata: Metadata


class AccountChange(AccountSettings):
    """A change of an account, with all its settings afterwards."""

    sequence: int
    at: Timestamp
    caller: NotRequired[
        Annotated[
            str | None,
            Meta(
                description=(
                    "The client that made it; empty without authentication. Absent without the"
                    " scope `every-account`. null if a release before 2.2 recorded the change:"
                    " the event feed and SQL name that client."
                ),
                examples=["support-maria"],
            ),
        ]
    ]
    previous: PreviousSettings


class AccountChangePage(TypedDict):
    """A page of an account's changes. Even an empty page may have a next one."""

    account_id: AccountId
    currency: Currency
    partition: PartitionNumber
    sequence: Number
    changes: Annotated[list[AccountChange], Meta(description="Newest first.")]
    next_page_token: _PageToken


def rejection_list(account_id: str, found: RejectionsResponse) -> RejectionPage:
    """Describe a page of an account's rejections."""
    from_ms = found.complete_from_ms
    return {
        "account_id": account_id,
        "partition": found.partition,
        "sequence": found.sequence,
        "rejections": [_rejection(item) for item in found.items],
        "complete_from": None if from_ms is None else format_timestamp(from_ms),
        "next_page_token": _token(found.next_before, REJECTIONS),
    }


def _rejection(item: RejectedItem) -> Rejection:
    code = None
    detail = _OTHER_TRANSFER_FAILED
    if item.reason is not None:
        problem = BY_REJECTION[item.reason]
        code = problem.code
        detail = problem.detail
        if item.kind is Kind.HOLD:
            detail = HOLD_DETAILS.get(problem, detail)
    rejection: Rejection = {
        "sequence": item.sequence,
        "at": format_timestamp(item.at_ms),
        "kind": KIND_NAMES[item.kind],
        "code": code,
        "detail": detail,
        "transaction_id": item.transaction_id or None,
        "to_account_id": item.to_account_id or None,
        "hold_id": item.hold_id or None,
        "amount": format_amount(item.amount_minor, item.currency),
        "currency": currency_code(item.currency),
        "reference": reference_of(item.memo),
        "metadata": metadata_of(item.memo),
    }
    terms = item.terms  # only a first payer gets them, and its record has them too
    if terms is not None and terms.original_id:
        rejection["refund_of"] = {
            "from_account_id": terms.original_payer_id,
            "transaction_id": terms.original_id,
        }
    if terms is not None and terms.is_forced:
        rejection["force"] = True
    return rejection


def account_change_list(
    account_id: str, found: SettingsResponse, viewer: str | None
) -> AccountChangePage:
    """Describe a page of an account's changes to its owner, who gets no other client's name.

    `viewer` is that owner, or None for a client that reads all accounts and gets all names.
    """
    return {
        "account_id": account_id,
        "currency": currency_code(found.currency),
        "partition": found.partition,
        "sequence": found.sequence,
        "changes": [_change(each, found.currency, viewer) for each in found.changes],
        "next_page_token": _token(found.next_before, ACCOUNT_CHANGES),
    }


def _change(change: SettingsChange, currency: str, viewer: str | None) -> AccountChange:
    settings = _settings(change.settings, currency)
    old_settings = _settings(change.previous, currency)
    replaced = {name: old for name, old in old_settings.items() if old != settings.get(name)}
    described: AccountChange = {
        "sequence": change.sequence,
        "at": format_timestamp(change.at_ms),
        **settings,  # type: ignore[typeddict-item]  # mypy wants the optional `caller` in it
        "previous": cast("PreviousSettings", replaced),
    }
    if viewer is None:
        described["caller"] = change.caller
        return described
    # An earlier owner is another customer, or the agent who opened the account.
    visible_owners = {viewer, ""}
    if described["owner"] not in visible_owners:
        described["owner"] = None
    if described["previous"].get("owner", "") not in visible_owners:
        described["previous"]["owner"] = None
    return described


def _settings(settings: Settings, currency: str) -> AccountSettings:
    return {
        "status": STATUS_NAMES[settings.status],
        "owner": settings.owner,
        "overdraft_limit": format_amount(settings.overdraft_limit_minor, currency),
        **account_limits(settings.limits, currency),
        "metadata": metadata_of(settings.memo),
    }


def _token(cursor: EventCursor | None, listing: str) -> str | None:
    return None if cursor is None else str(PageToken(cursor, listing))
