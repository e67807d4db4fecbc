"""Read a command from the JSON body of a request, or raise Problem with all invalid fields.

Every transfer goes through `parse_transfer`, so it first tries a quick way that accepts only valid
bodies. All other bodies go the exact way, which also finds the errors.

`proxy.access` checks whether the client has the right to do this.
"""

import json
from collections.abc import Iterable
from typing import Annotated, Any, Final, NoReturn

import msgspec
from msgspec import UNSET, Meta, Struct, UnsetType

from contracts.coordination import Coordination
from contracts.identifiers import is_identifier
from contracts.messages.commands import Caller, ChangeAccount, OpenAccount, Transfer
from contracts.messages.queries import AccountResponse
from contracts.money import DECIMALS, AmountProblem, parse_amount
from contracts.references import is_reference
from proxy.problems import INVALID_JSON, INVALID_REQUEST, Problem
from proxy.requests.fields import (
    Amount,
    Currency,
    Identifier,
    Owner,
    PositiveAmount,
    Reference,
    Status,
    invalid,
)
from proxy.requests.validation import validate

_LIMIT: Final = "How far the balance may go below zero."


class TransferRequest(Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a transfer. The payer and the transaction id name it for ever."""

    from_account_id: Annotated[
        Identifier, Meta(description="The account that pays.", examples=["bank"])
    ]
    to_account_id: Annotated[
        Identifier, Meta(description="The account that gets the amount.", examples=["alice"])
    ]
    amount: PositiveAmount
    currency: Currency
    transaction_id: Annotated[
        Identifier,
        Meta(
            description=(
                "An id of your choice: a new one for each transfer, and the same one to repeat it."
            ),
            examples=["order-4711"],
        ),
    ]
    reference: Reference = ""


class OpenAccountRequest(Struct, frozen=True, forbid_unknown_fields=True):
    """The body of the opening of an account."""

    currency: Currency
    overdraft_limit: Annotated[Amount, Meta(description=_LIMIT)] = "0"
    owner: (
        Annotated[Owner, Meta(description="Name of its owner. By default it is you.")] | UnsetType
    ) = UNSET


class ChangeAccountRequest(Struct, frozen=True, forbid_unknown_fields=True):
    """The body of a change of an account. Fields that it leaves out don't change."""

    owner: Owner | UnsetType = UNSET
    overdraft_limit: Annotated[Amount, Meta(description=_LIMIT)] | UnsetType = UNSET
    status: Status | UnsetType = UNSET


class SignInRequest(Struct, frozen=True, forbid_unknown_fields=True):
    """The body with which a browser signs in."""

    key: Annotated[str, Meta(description="An API key.")]


TRANSFER_OPERATION: Final = ("op", "transfer")
"""The member that tells a WebSocket message with a transfer from others."""

_TRANSFERS: Final = msgspec.json.Decoder(TransferRequest)

REQUIRED_MEMBERS: Final = len(TransferRequest.__struct_fields__) - 1
"""Fields of a transfer without a reference."""

_MOST_DECIMALS: Final = max(DECIMALS, key=lambda code: DECIMALS[code])
"""A currency that checks only the form of an amount, for requests without a valid currency."""

_AMOUNTS: Final = {"amount": 1, "overdraft_limit": 0}
"""The fields with amounts, and the least minor units of each."""


def parse_transfer(
    body: bytes, coordination: Coordination, caller: Caller | None = None
) -> Transfer:
    """Return the command in a body. Raise Problem with all of its errors."""
    quickly = _transfer_quickly(body, coordination, caller)
    return quickly or _transfer_of(_members(body), coordination, caller)


def _transfer_quickly(
    body: bytes, coordination: Coordination, caller: Caller | None
) -> Transfer | None:
    """Return the command in a body that is certainly valid, or None."""
    try:
        form = _TRANSFERS.decode(body)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return None
    # msgspec accepts a key that comes twice. A colon follows each key, so a body with only as many
    # colons as different keys has no key twice.
    keys = REQUIRED_MEMBERS + bool(form.reference)
    if body.count(b":") != keys or form.currency not in DECIMALS:
        return None
    amount_minor = parse_amount(form.amount, form.currency)
    if (
        isinstance(amount_minor, AmountProblem)
        or amount_minor == 0
        or not is_identifier(form.from_account_id)
        or not is_identifier(form.to_account_id)
        or not is_identifier(form.transaction_id)
        or not is_reference(form.reference)
    ):
        return None
    return Transfer(
        form.from_account_id,
        form.to_account_id,
        amount_minor,
        form.currency,
        form.transaction_id,
        coordination,
        form.reference,
        caller,
    )


def parse_transfer_message(
    message: bytes, coordination: Coordination, caller: Caller | None = None
) -> Transfer:
    """Return the command in a WebSocket message, which also has the member `op`.

    Raise Problem with all errors.
    """
    members = _members(message)
    members.remove(TRANSFER_OPERATION)
    return _transfer_of(members, coordination, caller)


def _transfer_of(
    members: Iterable[tuple[str, object]], coordination: Coordination, caller: Caller | None
) -> Transfer:
    values = _valid(TransferRequest, members)
    amount_minor = values.pop("amount")
    return Transfer(amount_minor=amount_minor, coordination=coordination, caller=caller, **values)


def parse_account(account_id: str, body: bytes, caller: Caller | None = None) -> OpenAccount:
    """Return the command that opens an account. Raise Problem with all errors of the body.

    The owner is the caller unless the body names another one.
    """
    values = _valid(OpenAccountRequest, _members(body))
    owner = values["owner"]
    if owner is None:
        owner = "" if caller is None else caller.name
    return OpenAccount(account_id, values["currency"], values["overdraft_limit"], owner, caller)


def parse_change(
    account_id: str, body: bytes, known: AccountResponse, caller: Caller | None = None
) -> ChangeAccount:
    """Return the command that changes an account. Raise Problem with all errors of the body.

    `known` is the account as a reader knows it.
    """
    values = _valid(ChangeAccountRequest, _members(body), known.currency)
    owner, limit_minor, status = values["owner"], values["overdraft_limit"], values["status"]
    return ChangeAccount(account_id, known.settings_sequence, owner, limit_minor, status, caller)


def parse_sign_in(body: bytes) -> str:
    """Return the API key in a body. Raise Problem with all errors of the body."""
    return str(_valid(SignInRequest, _members(body))["key"])


def _valid(
    form: type[Struct], members: Iterable[tuple[str, object]], currency: str | None = None
) -> dict[str, Any]:
    """Return the values of a form, with amounts in minor units. Raise Problem with all errors.

    If there is no field for the currency, `currency` has it.
    """
    values, problems = validate(form, members)
    currency = values.get("currency", currency)
    for field, least_minor in _AMOUNTS.items():
        if values.get(field) is None:
            continue
        minor = values[field] = parse_amount(values[field], currency or _MOST_DECIMALS)
        if isinstance(minor, AmountProblem):
            if currency is not None or minor is AmountProblem.FORM:
                problems.append(invalid(minor.value).of(field))
        elif minor < least_minor:
            problems.append(invalid("amount_not_positive").of(field))
    if problems:
        raise Problem(INVALID_REQUEST, errors=problems)
    return values


def _members(body: bytes) -> list[tuple[str, object]]:
    """Return the members of a JSON object in their order. A name may come twice.

    Raise Problem if the body is no such object.
    """
    try:
        value = json.loads(
            body.decode("utf-8"), object_pairs_hook=_Object, parse_constant=_reject_constant
        )
    except (ValueError, RecursionError) as error:
        raise Problem(INVALID_JSON, f"The body is not JSON: {error}.") from None
    if not isinstance(value, _Object):
        raise Problem(INVALID_JSON)
    return value


class _Object(list[tuple[str, object]]):
    """The members of a JSON object, which must not be taken for a JSON array."""


def _reject_constant(name: str) -> NoReturn:
    raise ValueError(f"{name} is no JSON number")
