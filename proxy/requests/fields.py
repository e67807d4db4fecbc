"""The fields of requests: their schemas, the rules for their values, and the errors of fields.

A field has the same meaning in every path, query and body, so each has one rule.
"""

import re
from collections.abc import Callable
from typing import Annotated, Final

from msgspec import Meta, Struct

from contracts.coordination import COORDINATION_NAMES, Coordination
from contracts.cursors import EventCursor, parse_cursor
from contracts.identifiers import ID_PATTERN, is_identifier
from contracts.limits import (
    AMOUNT_MINOR_MAX,
    AMOUNT_TEXT_LENGTH_MAX,
    CALLER_LENGTH_MAX,
    ID_LENGTH_MAX,
    PAGE_ENTRIES_MAX,
    REFERENCE_LENGTH_MAX,
)
from contracts.messages.commands import AccountStatus
from contracts.messages.queries import Rank
from contracts.money import AMOUNT_PATTERN, DECIMALS
from contracts.references import REFERENCE_PATTERN, reference_problem
from proxy.problems import FieldProblem
from proxy.requests.instants import INSTANT_PATTERN, parse_instant

SEQUENCE_MAX: Final = 2**63 - 1

STATUSES: Final = {status.name.lower(): status for status in AccountStatus}
"""Statuses of accounts by name."""

_POSITIVE: Final = "[1-9]"
_OWNER_PATTERN: Final = f"^[!-~]{{0,{CALLER_LENGTH_MAX}}}$"

# The patterns only go into the schemas. In Python a pattern would allow a final newline, and
# msgspec would check each field a second time.
Identifier = Annotated[
    str,
    Meta(
        description=f"1 to {ID_LENGTH_MAX} ASCII letters, digits, `_` and `-`.",
        extra_json_schema={"pattern": ID_PATTERN},
    ),
]
Currency = Annotated[
    str,
    Meta(
        description="ISO 4217 code.",
        examples=["USD"],
        extra_json_schema={"enum": sorted(DECIMALS)},
    ),
]
Amount = Annotated[
    str,
    Meta(
        description="Decimal string with at most the currency's decimals.",
        examples=["10.50"],
        extra_json_schema={"pattern": AMOUNT_PATTERN, "maxLength": AMOUNT_TEXT_LENGTH_MAX},
    ),
]
PositiveAmount = Annotated[
    str,
    Meta(
        description="Decimal string above zero with at most the currency's decimals.",
        examples=["10.50"],
        extra_json_schema={
            "maxLength": AMOUNT_TEXT_LENGTH_MAX,
            "allOf": [{"pattern": AMOUNT_PATTERN}, {"pattern": _POSITIVE}],
        },
    ),
]
Reference = Annotated[
    str,
    Meta(
        description=(
            f"A text for the statements of both sides: up to {REFERENCE_LENGTH_MAX} Unicode code"
            " points, without control characters, line breaks or bidirectional overrides."
        ),
        examples=["Order 4711"],
        extra_json_schema={
            "maxLength": REFERENCE_LENGTH_MAX,
            "pattern": REFERENCE_PATTERN,
        },
    ),
]
Owner = Annotated[
    str,
    Meta(
        description="Name of the client that may pay from the account; empty for none.",
        extra_json_schema={"pattern": _OWNER_PATTERN},
    ),
]
Status = Annotated[
    str,
    Meta(
        description=(
            "An `open` account pays and receives, a `frozen` one only receives, and a `closed` one"
            " does neither."
        ),
        extra_json_schema={"enum": list(STATUSES)},
    ),
]
Instant = Annotated[
    str,
    Meta(
        description="RFC 3339 date and time.",
        extra_json_schema={"format": "date-time", "pattern": INSTANT_PATTERN},
    ),
]
Sequence = Annotated[int, Meta(ge=1, le=SEQUENCE_MAX)]
MinSequence = Annotated[int, Meta(ge=0, le=SEQUENCE_MAX)]
PageLimit = Annotated[int, Meta(ge=1, le=PAGE_ENTRIES_MAX)]


class InvalidValue(Struct, frozen=True):
    """An error that a rule found in a value."""

    code: str
    detail: str

    def of(self, field: str) -> FieldProblem:
        """Return the error with the name of its field."""
        return {"field": field, "code": self.code, "detail": self.detail}


COORDINATIONS: Final = {
    name: coordination
    for coordination, name in COORDINATION_NAMES.items()
    if coordination is not Coordination.NONE
}
"""Ways that a client or a setting can choose, by name."""

COORDINATION_HEADER: Final = "Wallet-Coordination"
"""In a request: the client's choice. In an answer: the way that was used."""

CHOICES_DEFAULT: Final = (Coordination.CHOREOGRAPHY, Coordination.ORCHESTRATION, Coordination.TCC)
"""The ways that clients may choose unless a setting says otherwise.

Two-phase commit is not among them. While the coordinator is away, it keeps the payee's account
locked, and the payee's other transfers wait.
"""

FIELD_FAULTS: Final = {
    "missing_field": "is required",
    "unknown_field": "is not known here",
    "duplicate_field": "is given more than once",
    "wrong_type": "must be a string",
    "invalid_identifier": f"must be 1 to {ID_LENGTH_MAX} of A-Z, a-z, 0-9, _ and -",
    "unknown_currency": "must be an ISO 4217 currency code such as USD",
    "invalid_amount": 'must be a decimal string such as "10.50"; no sign, no exponent',
    "too_many_decimals": "has more decimals than the currency",
    "amount_too_large": f"must be at most {AMOUNT_MINOR_MAX} minor units",
    "amount_not_positive": "must be above zero",
    "invalid_reference": (
        f"must be up to {REFERENCE_LENGTH_MAX} characters, without control characters, line breaks"
        " or bidirectional overrides"
    ),
    "invalid_owner": f"must be up to {CALLER_LENGTH_MAX} ASCII characters without spaces",
    "unknown_status": f"must be one of {', '.join(STATUSES)}",
    "invalid_instant": "must be an RFC 3339 date and time such as 2031-02-03T04:05:06Z",
    "invalid_number": "must be a whole number in digits",
    "number_out_of_range": "is out of range",
    "invalid_page_token": "must be the next_page_token of the previous page",
    "invalid_cursor": "must be the cursor of an earlier message",
    "conflicting_fields": "at and sequence exclude each other",
    "unknown_coordination": "must be one of the ways that clients may choose, and only one",
}
"""Error codes of fields, each with its meaning."""


def invalid(code: str) -> InvalidValue:
    """Return what is wrong with a value, by its code."""
    return InvalidValue(code, FIELD_FAULTS[code])


def _text(is_valid: Callable[[str], object], code: str) -> Callable[[str], str | InvalidValue]:
    """Return a rule that takes valid texts as they are."""
    return lambda text: text if is_valid(text) else invalid(code)


def _reference(text: str) -> str | InvalidValue:
    problem = reference_problem(text)
    return text if problem is None else InvalidValue("invalid_reference", problem)


OWNER: Final = re.compile(_OWNER_PATTERN)
"""The name of a client, which may own accounts; or no text."""


def _status(text: str) -> AccountStatus | InvalidValue:
    return STATUSES.get(text, invalid("unknown_status"))


def _instant(text: str) -> int | InvalidValue:
    at_ms = parse_instant(text)
    return invalid("invalid_instant") if at_ms is None else at_ms


_DIGITS: Final = re.compile(r"[0-9]{1,19}")  # int() takes other digits, underscores and signs too


def _whole_number(smallest: int, largest: int) -> Callable[[str], int | InvalidValue]:
    def rule(text: str) -> int | InvalidValue:
        if _DIGITS.fullmatch(text) is None:
            return invalid("invalid_number")
        if not smallest <= int(text) <= largest:
            return InvalidValue("number_out_of_range", f"must be {smallest} to {largest}")
        return int(text)

    return rule


def _page_token(text: str) -> EventCursor | InvalidValue:
    """Return the entry before which a page of a statement begins."""
    return parse_cursor(text) or invalid("invalid_page_token")


_RANK: Final = re.compile(r"([0-9]{1,15})-([0-9]{1,4})-([0-9]{1,18})")


def _rank_token(text: str) -> Rank | InvalidValue:
    """Return the rank before which a page of transfers begins."""
    found = _RANK.fullmatch(text)
    return Rank(*map(int, found.groups())) if found else invalid("invalid_page_token")


def _checked_later(text: str) -> str:
    """Accept any text. The check needs more than this field, and follows later."""
    return text


_IDENTIFIER: Final = _text(is_identifier, "invalid_identifier")

RULES: Final[dict[str, Callable[[str], object]]] = {
    "account_id": _IDENTIFIER,
    "from_account_id": _IDENTIFIER,
    "to_account_id": _IDENTIFIER,
    "transaction_id": _IDENTIFIER,
    "currency": _text(DECIMALS.__contains__, "unknown_currency"),
    "amount": _checked_later,
    "overdraft_limit": _checked_later,
    "reference": _reference,
    "owner": _text(OWNER.fullmatch, "invalid_owner"),
    "prefix": _IDENTIFIER,
    "status": _status,
    "at_ms": _instant,
    "from_ms": _instant,
    "at_sequence": _whole_number(1, SEQUENCE_MAX),
    "min_sequence": _whole_number(0, SEQUENCE_MAX),
    "limit": _whole_number(1, PAGE_ENTRIES_MAX),
    "before_entry": _page_token,
    "after_account_id": _text(is_identifier, "invalid_page_token"),
    "before": _rank_token,
    "key": _checked_later,
}
"""The rule of each field of a form: it turns a text into a value, or into an InvalidValue."""
