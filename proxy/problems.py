"""All errors of the API, and the problem documents (RFC 9457) that report them.

Each kind has a stable code, a status, and a detail that says what happened and what to do.
The answers, the OpenAPI document and the reference of error codes are made from this table.
"""

from collections.abc import Iterable
from typing import Annotated, Final, NotRequired, TypedDict

from msgspec import Meta, Struct

from contracts.legacy_formats import RETIRED_REJECTIONS
from contracts.limits import (
    ARROW_BYTES_MAX,
    ARROW_TRANSFERS_MAX,
    BODY_BYTES_MAX,
    HEADER_BYTES_MAX,
    JSON_BATCH_BYTES_MAX,
    JSON_BATCH_TRANSFERS_MAX,
)
from contracts.messages.queries import Missing
from contracts.rejections import Rejection

RETRY_AFTER_S: Final = 1
"""Seconds to wait after a 503. Most failovers take about this long."""


class ProblemKind(Struct, frozen=True):
    """A kind of error. Clients depend on `code` and `status`, so these never change."""

    code: str
    status: int
    detail: str
    """Sentences that say what happened, and what to do."""

    @property
    def title(self) -> str:
        """The code in words."""
        return self.code.replace("_", " ").capitalize()


class FieldProblem(TypedDict):
    """An error in a field of a request, or a missing part of the wallet."""

    field: str
    code: str
    detail: str


class Problem(Exception):
    """The reason why a request does not succeed. The client gets it as a document."""

    def __init__(
        self,
        kind: ProblemKind,
        detail: str = "",
        *,
        errors: list[FieldProblem] | None = None,
        headers: Iterable[tuple[str, str]] = (),
        retry_after_s: int = RETRY_AFTER_S,
    ) -> None:
        """`detail` replaces that of the kind. `errors` are those of single fields."""
        self.kind = kind
        self.detail = detail or kind.detail
        self.errors = errors or []
        self.headers = headers
        self.retry_after_s = retry_after_s
        super().__init__(self.detail)


class ProblemDocument(TypedDict):
    """Why a request did not succeed (RFC 9457)."""

    type: Annotated[str, Meta(description="Address of the code's documentation.")]
    title: str
    status: int
    detail: str
    code: Annotated[str, Meta(description="Stable name of the error.")]
    errors: NotRequired[
        Annotated[list[FieldProblem], Meta(description="All fields that are wrong.")]
    ]


def document(problem: Problem) -> ProblemDocument:
    """Return the document that the client gets."""
    kind = problem.kind
    made: ProblemDocument = {
        "type": f"/docs/errors#{kind.code}",
        "title": kind.title,
        "status": kind.status,
        "detail": problem.detail,
        "code": kind.code,
    }
    if problem.errors:
        made["errors"] = problem.errors
    return made


MALFORMED_HTTP: Final = ProblemKind(
    "malformed_http",
    400,
    "The request is not valid HTTP, and nothing was done. Correct the program that built it.",
)
INVALID_JSON: Final = ProblemKind(
    "invalid_json",
    400,
    "The body is not a JSON object in UTF-8. Correct it and send the request again.",
)
INVALID_ARROW: Final = ProblemKind(
    "invalid_arrow",
    400,
    "The body is not an uncompressed Arrow stream of transfers, and nothing was done. Its columns"
    " are transaction_id, from_account_id, to_account_id and currency (strings), amount_minor"
    " (int64), and reference (strings) if you like.",
)
INVALID_REQUEST: Final = ProblemKind(
    "invalid_request",
    400,
    "Some fields are missing or not valid. Correct those in `errors`, and send it again.",
)
NOT_FOUND: Final = ProblemKind(
    "not_found", 404, "This address does not exist. See /docs for all addresses."
)
HOST_NOT_ALLOWED: Final = ProblemKind(
    "host_not_allowed",
    421,
    "The wallet does not know the host name in the request. Use localhost, an IP address, or a name"
    " that an operator has added to EWALLET_HTTP_HOSTS.",
)
UNAUTHENTICATED: Final = ProblemKind(
    "unauthenticated",
    401,
    "The wallet does not know who you are. Send an API key or a token: `Authorization: Bearer …`."
    " Operators make keys with `ewallet keys create`.",
)
INSUFFICIENT_SCOPE: Final = ProblemKind(
    "insufficient_scope",
    403,
    "Your API key or token lacks the right for this. Ask an operator for one.",
)
ORIGIN_NOT_ALLOWED: Final = ProblemKind(
    "origin_not_allowed",
    403,
    "Pages of other hosts may not use this. Let your own server ask the wallet for them.",
)
UPGRADE_REQUIRED: Final = ProblemKind(
    "upgrade_required",
    426,
    "This address speaks only WebSocket. Connect to it with a WebSocket client.",
)
TOO_MANY_ACCOUNTS: Final = ProblemKind(
    "too_many_accounts",
    422,
    "This connection watches 1,000 accounts, which is the limit. Open another one for more.",
)
TOO_MANY_SUBSCRIPTIONS: Final = ProblemKind(
    "too_many_subscriptions",
    503,
    "This server has reached its limit of watched accounts. Retry in a few seconds.",
)
METHOD_NOT_ALLOWED: Final = ProblemKind(
    "method_not_allowed",
    405,
    "This address does not have the request's method. Use one that the header Allow lists.",
)
BODY_TIMEOUT: Final = ProblemKind(
    "body_timeout",
    408,
    "The body did not arrive in time, and nothing was done. Send the request again.",
)
BODY_TOO_LARGE: Final = ProblemKind(
    "body_too_large",
    413,
    f"The body is too large, and nothing was done. It may have {BODY_BYTES_MAX:,} bytes, a list of"
    f" transfers {JSON_BATCH_TRANSFERS_MAX:,} items and {JSON_BATCH_BYTES_MAX:,} bytes, and an Arrow stream"
    f" {ARROW_TRANSFERS_MAX:,} items and {ARROW_BYTES_MAX:,} bytes. Send only the fields that /docs"
    " lists, or fewer transfers at a time.",
)
UNSUPPORTED_MEDIA_TYPE: Final = ProblemKind(
    "unsupported_media_type",
    415,
    "The body is not declared as JSON. Send it in UTF-8, with Content-Type: application/json.",
)
UNSUPPORTED_CONTENT_ENCODING: Final = ProblemKind(
    "unsupported_content_encoding",
    415,
    "The wallet does not read compressed bodies. Send it without Content-Encoding.",
)
HEADERS_TOO_LARGE: Final = ProblemKind(
    "headers_too_large",
    431,
    f"The request line is too long, or a header exceeds {HEADER_BYTES_MAX // 1_024} KB. Send a"
    " smaller token or fewer cookies.",
)

ACCOUNT_NOT_FOUND: Final = ProblemKind(
    "account_not_found",
    404,
    "No account that you may read has this id. Check the id, or open the account first.",
)
TRANSFER_NOT_FOUND: Final = ProblemKind(
    "transfer_not_found",
    404,
    "This payer has no transfer with this transaction id. After a 202, it may still happen until"
    " its final_at: ask again at the address in Location. Sending it again with the same"
    " transaction id is always safe.",
)
TRANSFER_NOT_EXECUTED: Final = ProblemKind(
    "transfer_not_executed",
    404,
    "The transfer did not happen, and no earlier request can still make it happen. To make it, send"
    " it again with the same transaction id.",
)
TRANSFER_NOT_VISIBLE: Final = ProblemKind(
    "transfer_not_visible",
    404,
    "The payer's account is not yours or does not exist, and you have made no transfer with this id"
    " as its owner. This does not say whether someone else has. A payee finds incoming payments in"
    " the entries of its own account.",
)
ACCOUNT_NOT_YET_OPEN: Final = ProblemKind(
    "account_not_yet_open", 404, "The account was not open yet at that time. Ask for a later time."
)
SEQUENCE_NOT_REACHED: Final = ProblemKind(
    "sequence_not_reached",
    409,
    "The account's partition has not reached this sequence. Ask again, or for a lower sequence.",
)
HISTORY_REPLACED: Final = ProblemKind(
    "history_replaced",
    409,
    "The cursor or page token names an event that this wallet does not have, most likely because"
    " it was restored from a backup. Discard what you have read, and start again without it.",
)
TIMESTAMP_IN_FUTURE: Final = ProblemKind(
    "timestamp_in_future",
    409,
    "By the wallet's clock, that time is in the future. Ask again later.",
)

WRONG_PARTITION: Final = ProblemKind(
    "wrong_partition",
    503,
    "The request reached a writer that does not own the account, and nothing was done. Send it"
    " again, and tell the operator if this goes on.",
)
NOT_YOUR_ACCOUNT: Final = ProblemKind(
    "not_your_account",
    403,
    "The account to pay from, or to change, is not yours or does not exist. Nothing was done. Check"
    " its id and your API key.",
)
IDEMPOTENCY_CONFLICT: Final = ProblemKind(
    "idempotency_conflict",
    422,
    "The payer has used this transaction id for a different transfer, and nothing moved. Use a new"
    " id for each transfer.",
)
ACCOUNT_EXISTS: Final = ProblemKind(
    "account_exists",
    409,
    "This account was opened with another currency, overdraft limit or owner, and stays as it is."
    " Choose another id for a new account.",
)
ACCOUNT_CHANGED: Final = ProblemKind(
    "account_changed",
    409,
    "The account was changed meanwhile, and this change was not made. Look at the account, and send"
    " the change again if it is still right.",
)
ACCOUNT_IN_USE: Final = ProblemKind(
    "account_in_use",
    409,
    "The account stays as it is. To be closed it must have a balance of 0 and no unfinished"
    " transfers. Its overdraft limit must cover its balance and holds.",
)
_ID_IS_USED: Final = " This transaction id stays rejected: use a new one to try again."
"""Repeats get the first answer, even a year later, so the sentences before it are about the
past."""

SAME_ACCOUNT: Final = ProblemKind(
    "same_account", 422, "Payer and payee were the same account." + _ID_IS_USED
)
FROM_ACCOUNT_NOT_FOUND: Final = ProblemKind(
    "from_account_not_found",
    404,
    "The payer had no account when the transfer was first sent." + _ID_IS_USED,
)
TO_ACCOUNT_NOT_FOUND: Final = ProblemKind(
    "to_account_not_found",
    404,
    "The payee had no account when the transfer was first sent." + _ID_IS_USED,
)
FROM_ACCOUNT_NOT_OPEN: Final = ProblemKind(
    "from_account_not_open",
    422,
    "The payer's account was frozen or closed when the transfer was first sent." + _ID_IS_USED,
)
TO_ACCOUNT_CLOSED: Final = ProblemKind(
    "to_account_closed",
    422,
    "The payee's account was closed when the transfer was first sent." + _ID_IS_USED,
)
CURRENCY_MISMATCH: Final = ProblemKind(
    "currency_mismatch",
    422,
    "The transfer's currency was not the currency of both accounts." + _ID_IS_USED,
)
INSUFFICIENT_FUNDS: Final = ProblemKind(
    "insufficient_funds",
    422,
    "The payer had less than the amount available when the transfer was first sent." + _ID_IS_USED,
)
BALANCE_LIMIT_EXCEEDED: Final = ProblemKind(
    "balance_limit_exceeded",
    422,
    "The payee's balance, or the holds on either account, would have exceeded the largest amount"
    " that an account can have." + _ID_IS_USED,
)
HOLD_EXPIRED: Final = ProblemKind(
    "hold_expired",
    422,
    "The transfer took too long and was undone, so no money moved." + _ID_IS_USED,
)
COORDINATION_TIMED_OUT: Final = ProblemKind(
    "coordination_timed_out",
    422,
    "A partition did not answer in time and the transfer was undone, so no money moved."
    + _ID_IS_USED,
)
CANCELLED: Final = ProblemKind(
    "cancelled",
    422,
    "A step of the transfer came after the transfer had been given up, so it was not taken. Only"
    " steps have this code: the transfer's own code says what to do.",
)

INTERNAL_ERROR: Final = ProblemKind(
    "internal_error",
    500,
    "The request failed because of a bug. Send it again, which is always safe. If it fails again,"
    " tell the operator.",
)
OVERLOADED: Final = ProblemKind(
    "overloaded",
    503,
    "Too many requests are waiting, and nothing was done. Retry in a few seconds.",
)
UNAVAILABLE: Final = ProblemKind(
    "unavailable",
    503,
    "The wallet can't take changes now, and nothing was done. Retry in a few seconds.",
)
QUERY_TIMEOUT: Final = ProblemKind(
    "query_timeout", 503, "No reader answered in time. Retry in a few seconds."
)
TOO_MANY_REQUESTS: Final = ProblemKind(
    "too_many_requests",
    429,
    "You have exceeded the quota of one caller, and nothing was done. Wait for the seconds in the"
    " Retry-After header, and send the request again.",
)
TOO_MANY_CONNECTIONS: Final = ProblemKind(
    "too_many_connections",
    503,
    "This server has reached its limit of connections; nothing was done. Retry in a few seconds.",
)
NOT_READY: Final = ProblemKind(
    "not_ready",
    503,
    "Transfers can't be made, because the parts in `errors` are missing. Retry later, or read"
    " the logs of these parts.",
)

ALL_KINDS: Final = tuple(kind for kind in globals().values() if isinstance(kind, ProblemKind))
"""All kinds in the order of this file: requests, missing things, rejections, faults."""

_BY_CODE: Final = {kind.code: kind for kind in ALL_KINDS}

BY_REJECTION: Final = {
    reason: _BY_CODE[reason.name.lower()]
    for reason in Rejection
    if reason not in RETIRED_REJECTIONS
}

BY_MISSING: Final[dict[Missing, ProblemKind]] = {
    Missing.ACCOUNT: ACCOUNT_NOT_FOUND,
    Missing.TRANSFER: TRANSFER_NOT_FOUND,
    Missing.VISIBLE_TRANSFER: TRANSFER_NOT_VISIBLE,
    Missing.TIMESTAMP: ACCOUNT_NOT_YET_OPEN,
    Missing.SEQUENCE: SEQUENCE_NOT_REACHED,
    Missing.LATER_EVENT: TIMESTAMP_IN_FUTURE,
    Missing.HISTORY: HISTORY_REPLACED,
}
