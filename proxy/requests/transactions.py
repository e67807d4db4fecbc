"""Request bodies of transactions, holds and captures, and their parsers."""

from typing import Annotated, Any, Final

from msgspec import UNSET, Meta, Struct, UnsetType, field

from contracts.coordination import Coordination
from contracts.limits import TRANSACTION_TRANSFERS_MAX
from contracts.messages.commands import Caller, LinkedTransfer, PlaceHold, Transaction, Transfer
from contracts.money import CurrencyLookup, iso_currency
from proxy.problems import INVALID_REQUEST, FieldProblem, Problem
from proxy.requests.fields import (
    Currency,
    Identifier,
    PositiveAmount,
    Reference,
    Timestamp,
    invalid,
)
from proxy.requests.schemas import (
    TransferRequest,
    members_of,
    parse_transfer_fast,
    valid_values,
    validate_body,
)
from proxy.requests.validation import Members

_ERRORS_MAX: Final = 100
"""Field errors in one response, so that a small request cannot cause a huge response."""


class SingleTransferRequest(TransferRequest, frozen=True, forbid_unknown_fields=True):
    """A transfer. The payer and the transaction id form its permanent idempotency key."""

    hold_id: Annotated[Identifier, Meta(description="The payer's hold to capture.")] | UnsetType = (
        UNSET
    )


class LegRequest(Struct, frozen=True, forbid_unknown_fields=True):
    """One transfer of a transaction."""

    from_account_id: Annotated[Identifier, Meta(description="The account to debit.")]
    to_account_id: Annotated[Identifier, Meta(description="The account to credit.")]
    amount: PositiveAmount
    currency: Currency
    reference: Reference = ""


class TransactionRequest(Struct, frozen=True, forbid_unknown_fields=True):
    """Transfers that succeed or fail together."""

    transaction_id: Annotated[
        Identifier,
        Meta(description="Your idempotency key. It is consumed for every payer."),
    ]
    transfers: Annotated[list[LegRequest], Meta(min_length=1, max_length=TRANSACTION_TRANSFERS_MAX)]
    hold_id: (
        Annotated[Identifier, Meta(description="The first payer's hold to capture.")] | UnsetType
    ) = UNSET


class HoldRequest(Struct, frozen=True, forbid_unknown_fields=True):
    """Funds to reserve, in the account's currency."""

    amount: PositiveAmount
    currency: (
        Annotated[
            Currency,
            Meta(description="If given, the hold is rejected unless the account is in it."),
        ]
        | UnsetType
    ) = UNSET
    expires_at_ms: (
        Annotated[Timestamp, Meta(description="When to release the funds; never if omitted.")]
        | UnsetType
    ) = field(default=UNSET, name="expires_at")
    reference: Annotated[Reference, Meta(description="Free text, as in a transfer.")] = ""


def parse_transfer_or_capture(
    body: bytes,
    coordination: Coordination,
    caller: Caller | None,
    lookup: CurrencyLookup = iso_currency,
) -> Transfer | Transaction:
    """Parse a transfer. With a `hold_id` it is a transaction of one transfer.

    Raise Problem listing all validation errors.
    """
    if fast := parse_transfer_fast(body, coordination, caller, lookup):
        return fast
    values = valid_values(SingleTransferRequest, members_of(body), lookup=lookup)
    transaction_id, hold_id = values.pop("transaction_id"), values.pop("hold_id")
    values["amount_minor"] = values.pop("amount")
    if hold_id is None:
        return Transfer(
            **values, transaction_id=transaction_id, coordination=coordination, caller=caller
        )
    return Transaction(transaction_id, (LinkedTransfer(**values),), hold_id, caller)


def parse_transaction(
    body: bytes, caller: Caller | None, lookup: CurrencyLookup = iso_currency
) -> Transaction:
    """Parse a transaction. Raise Problem with the errors of all legs, and the first invalid leg."""
    values, problems = validate_body(TransactionRequest, members_of(body), lookup=lookup)
    legs = [
        _validate_leg(index, item, lookup) for index, item in enumerate(values.get("transfers", ()))
    ]
    problems += [problem for _, its_problems in legs for problem in its_problems]
    if problems:
        first = next((index for index, (_, found) in enumerate(legs) if found), None)
        raise Problem(INVALID_REQUEST, errors=problems[:_ERRORS_MAX], leg=first)
    transfers = tuple(LinkedTransfer(amount_minor=leg.pop("amount"), **leg) for leg, _ in legs)
    return Transaction(values["transaction_id"], transfers, values["hold_id"] or "", caller)


def _validate_leg(
    index: int, item: object, lookup: CurrencyLookup
) -> tuple[dict[str, Any], list[FieldProblem]]:
    """Return a leg's valid values, and its errors with paths such as `transfers[1].amount`."""
    path = f"transfers[{index}]"
    if not isinstance(item, Members):
        return {}, [invalid("invalid_transfer").of(path)]
    values, problems = validate_body(LegRequest, item, lookup=lookup)
    return values, [{**problem, "field": f"{path}.{problem['field']}"} for problem in problems]


def parse_hold(
    key: tuple[str, str],
    body: bytes,
    currency: str | None,
    caller: Caller | None,
    lookup: CurrencyLookup = iso_currency,
) -> PlaceHold | None:
    """Parse a hold, given (account id, hold id). Raise Problem listing all validation errors.

    `currency` applies unless the body states one. Return None if there is neither.
    """
    members = members_of(body)
    if currency is None and "currency" not in dict(members):
        return None
    values = valid_values(HoldRequest, members, currency, lookup)
    expires_at_ms, currency = values["expires_at_ms"] or 0, values["currency"] or currency
    return PlaceHold(*key, values["amount"], expires_at_ms, values["reference"], caller, currency)
