"""Parameters of each call in path, query and headers.

Fields are named as in the query to a reader. `field(name=…)` gives the name in the API.
"""

from collections.abc import Collection, Iterable
from typing import Annotated
from urllib.parse import unquote

from msgspec import UNSET, Meta, Struct, UnsetType, field

from contracts.coordination import COORDINATION_NAMES, Coordination
from contracts.limits import PAGE_ENTRIES_DEFAULT
from contracts.messages.queries import AccountsQuery, EntriesQuery
from proxy.problems import INVALID_REQUEST, Problem
from proxy.requests.fields import (
    COORDINATION_HEADER,
    COORDINATIONS,
    Identifier,
    Instant,
    InvalidValue,
    MinSequence,
    Owner,
    PageLimit,
    Sequence,
)
from proxy.requests.validation import Values

Pairs = list[tuple[str, str]]
"""Names and values of parameters in their order. A name may come twice."""

_Account = Annotated[Identifier, Meta(examples=["alice"])]
_Demanded = Annotated[
    MinSequence,
    Meta(
        description=(
            "Wait until the answer includes this sequence. With the sequence of your transfer, you"
            " read your own write."
        )
    ),
]

_PageToken = Annotated[str, Meta(description="`next_page_token` of the previous page.")]


class NoParameters(Struct, frozen=True, forbid_unknown_fields=True):
    """Parameters of a call that takes none."""


class NamedAccount(Struct, frozen=True, forbid_unknown_fields=True):
    """Parameters of the opening and of a change of an account."""

    account_id: _Account


class AccountParameters(Struct, frozen=True, forbid_unknown_fields=True):
    """Parameters of the call that shows an account."""

    account_id: _Account
    at_ms: (
        Annotated[Instant, Meta(description="Show the state at this past time. It never changes.")]
        | UnsetType
    ) = field(default=UNSET, name="at")
    at_sequence: (
        Annotated[Sequence, Meta(description="Show the state after this sequence.")] | UnsetType
    ) = field(default=UNSET, name="sequence")
    min_sequence: _Demanded = 0


class EntriesParameters(Struct, frozen=True, forbid_unknown_fields=True):
    """Parameters of the call that shows a statement."""

    account_id: _Account
    from_ms: (
        Annotated[Instant, Meta(description="Leave out entries before this time.")] | UnsetType
    ) = field(default=UNSET, name="from")
    at_ms: (
        Annotated[
            Instant,
            Meta(description="Leave out entries after this time. The answer never changes."),
        ]
        | UnsetType
    ) = field(default=UNSET, name="until")
    limit: Annotated[PageLimit, Meta(description="Entries per page.")] = PAGE_ENTRIES_DEFAULT
    before_entry: _PageToken | UnsetType = field(default=UNSET, name="page_token")
    min_sequence: _Demanded = 0


class AccountsParameters(Struct, frozen=True, forbid_unknown_fields=True):
    """Parameters of the call that lists accounts."""

    owner: (
        Annotated[
            Owner,
            Meta(
                description=(
                    "List only the accounts of this owner; empty for those without an owner."
                )
            ),
        ]
        | UnsetType
    ) = UNSET
    prefix: (
        Annotated[Identifier, Meta(description="List only ids that begin with this text.")]
        | UnsetType
    ) = UNSET
    limit: Annotated[PageLimit, Meta(description="Accounts per page.")] = PAGE_ENTRIES_DEFAULT
    after_account_id: _PageToken | UnsetType = field(default=UNSET, name="page_token")


class TransfersParameters(Struct, frozen=True, forbid_unknown_fields=True):
    """Parameters of the call that lists transfers."""

    limit: Annotated[PageLimit, Meta(description="Transfers per page.")] = PAGE_ENTRIES_DEFAULT
    before: _PageToken | UnsetType = field(default=UNSET, name="page_token")


class TransferParameters(Struct, frozen=True, forbid_unknown_fields=True):
    """Parameters of the call that shows a transfer. The account is its payer."""

    account_id: Annotated[Identifier, Meta(examples=["bank"])]
    transaction_id: Annotated[Identifier, Meta(examples=["order-4711"])]
    at_ms: (
        Annotated[Instant, Meta(description="`final_at` of the transfer's `202`.")] | UnsetType
    ) = field(default=UNSET, name="final_at")


class UnfinishedParameters(Struct, frozen=True, forbid_unknown_fields=True):
    """Parameters of the call that shows unfinished transfers."""

    limit: Annotated[PageLimit, Meta(description="Number of transfers.")] = PAGE_ENTRIES_DEFAULT


def choose_coordination(values: Iterable[str], choices: Collection[Coordination]) -> Coordination:
    """Return the way that the header names. Raise Problem if it names several or one not allowed.

    `values` is not empty. Proxies may join two headers of one name into a list, so a list counts as
    several values.
    """
    named = {part.strip(" \t").lower() for value in values for part in value.split(",")}
    coordination = COORDINATIONS.get(named.pop()) if len(named) == 1 else None
    if coordination is None or coordination not in choices:
        names = ", ".join(COORDINATION_NAMES[each] for each in sorted(choices))
        found = InvalidValue("unknown_coordination", f"must be one of {names}, and only one")
        raise Problem(INVALID_REQUEST, errors=[found.of(COORDINATION_HEADER)])
    return coordination


def split_query(query: str) -> Pairs:
    """Return the names and values in a raw query string, percent-decoded.

    A `+` stays a `+` (RFC 3986), so the offset of a time needs no escape. Bytes that are not UTF-8
    become U+FFFD, which no rule accepts.
    """
    pairs = (part.partition("=") for part in query.split("&") if part)
    return [(unquote(name), unquote(value)) for name, _, value in pairs]


def entries_query(values: Values, owner: str | None) -> EntriesQuery:
    """Return the query for a page of a statement."""
    fields = dict(values)
    sequence, at_ms = fields.pop("before_entry") or (None, None)
    return EntriesQuery(**fields, owner=owner, before_sequence=sequence, before_ms=at_ms)


def accounts_query(values: Values, owner: str | None) -> AccountsQuery:
    """Return the query for a page of accounts. With a prefix, accounts after its own may follow."""
    after = values["after_account_id"] or ""
    if not after and (prefix := values["prefix"]):
        # No id has a character like the last one, so this text is just before all with the prefix.
        after = prefix[:-1] + chr(ord(prefix[-1]) - 1) + "\x7f"
    return AccountsQuery(values["limit"], after, owner)
