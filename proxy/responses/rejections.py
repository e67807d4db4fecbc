"""The response that lists an account's rejected payments and holds."""

from typing import Annotated, NotRequired, TypedDict

from msgspec import Meta

from contracts.memos import metadata_of, reference_of
from contracts.messages.changes import Kind
from contracts.messages.queries import (
    RejectedItem,
    RejectionsResponse,
)
from contracts.money import currency_code, format_amount
from contracts.timestamps import format_timestamp
from proxy.problems import BY_REJECTION, HOLD_DETAILS, RejectionCode
from proxy.requests.fields import Metadata, Reference
from proxy.requests.page_tokens import REJECTIONS, token_text
from proxy.responses.representations import (
    KIND_NAMES,
    AccountId,
    Currency,
    HoldId,
    Number,
    PartitionNumber,
    RefundFields,
    Text,
    Timestamp,
    TransactionId,
)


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
    code: Annotated[RejectionCode, Meta(description="Why it was rejected.")]
    detail: Annotated[str, Meta(description="The reason in words, which may change.")]
    transaction_id: Annotated[TransactionId | None, Meta(description="null for a hold.")]
    to_account_id: Annotated[AccountId | None, Meta(description="null for a hold.")]
    hold_id: Annotated[HoldId | None, Meta(description="null except for a hold or a capture.")]
    amount: Text
    currency: Annotated[Currency, Meta(description="That of the request, which may be wrong.")]
    reference: Reference
    metadata: Metadata
    force: NotRequired[Annotated[bool, Meta(description="True for a forced debit, or absent.")]]
    other_payer_failed: NotRequired[
        Annotated[bool, Meta(description="True if `code` is about another payer's leg, or absent.")]
    ]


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
    next_page_token: Annotated[str | None, Meta(description="null on the last page.")]


def rejection_list(account_id: str, found: RejectionsResponse) -> RejectionPage:
    """Describe a page of an account's rejections."""
    from_ms = found.complete_from_ms
    return {
        "account_id": account_id,
        "partition": found.partition,
        "sequence": found.sequence,
        "rejections": [_rejection(item) for item in found.items],
        "complete_from": None if from_ms is None else format_timestamp(from_ms),
        "next_page_token": token_text(found.next_before, REJECTIONS),
    }


def _rejection(item: RejectedItem) -> Rejection:
    assert item.reason is not None
    problem = BY_REJECTION[item.reason]
    detail = problem.detail
    if item.kind is Kind.HOLD:
        detail = HOLD_DETAILS.get(problem, detail)
    rejection: Rejection = {
        "sequence": item.sequence,
        "at": format_timestamp(item.at_ms),
        "kind": KIND_NAMES[item.kind],
        "code": problem.code,
        "detail": detail,
        "transaction_id": item.transaction_id or None,
        "to_account_id": item.to_account_id or None,
        "hold_id": item.hold_id or None,
        "amount": format_amount(item.amount_minor, item.currency),
        "currency": currency_code(item.currency),
        "reference": reference_of(item.memo),
        "metadata": metadata_of(item.memo),
    }
    if item.other_payer_failed:
        rejection["other_payer_failed"] = True
    terms = item.terms  # None unless the account is the first payer
    if terms is not None and terms.original_id:
        rejection["refund_of"] = {
            "from_account_id": terms.original_payer_id,
            "transaction_id": terms.original_id,
        }
    if terms is not None and terms.is_forced:
        rejection["force"] = True
    return rejection
