"""The transfers that return credit to its sources, when a payment that drew on them is refunded.

    payment       ann ─10▶ shop,  ann@a ─4▶ ann,  ann@b ─3▶ ann
    refund of 5   shop ─5▶ ann,   ann ─3▶ ann@b,  ann ─2▶ ann@a

Credit returns first, the last source first, and then cash. In this order a stale record is safe: it
can only give a source too much, which the wallet rejects with `refund_exceeded`. With cash first,
two concurrent refunds would both pay the same cash.

The TypeScript client and the console have the same rule.
"""

import re
from collections.abc import Sequence
from decimal import Decimal
from typing import Any

from ewallet_client._values import amount_text
from ewallet_client.errors import RejectedError, UnavailableError, invalid_request
from ewallet_client.types import LegRequest, Problem


def source_legs(transfers: Sequence[LegRequest], original: Any, recorded: Any) -> list[LegRequest]:
    """Return the transfers to add to a refund's own, so that credit returns as credit.

    `original` is the payment's record, or None if the caller can't see it. `recorded` is the
    refund's own record if this is a repeat, and otherwise None. Raise UnavailableError if
    `original` doesn't say yet what its sources are owed.
    """
    if original is None or "transfers" not in original:
        return []
    payment_id = original["transaction_id"]
    if original["status"] == "pending":
        raise UnavailableError(f"The payment {payment_id} has no outcome yet. Try again")
    source_ids = source_ids_of(original)
    if not source_ids:
        return []
    if any(leg["to_account_id"] in source_ids for leg in transfers):
        raise invalid_request("The transfers to a payment's sources are computed. Leave them out.")

    if recorded is not None:
        # Later refunds change what the sources are owed, but a repeat must have the same content.
        return [leg for leg in recorded.get("transfers", ()) if leg["to_account_id"] in source_ids]
    if "refunds" not in original:
        raise UnavailableError(f"What is refunded of {payment_id} is not known yet. Try again")

    payer = original["transfers"][0]["from_account_id"]
    pair_by_payer = {pair["from_account_id"]: pair for pair in original["refunds"]}
    rest = _net_credit(transfers, payer)
    legs: list[LegRequest] = []
    for source_id in reversed(source_ids):
        pair = pair_by_payer[source_id]
        owed = Decimal(pair["amount"]) - Decimal(pair["refunded"])
        amount = min(rest, owed)
        if amount > 0:
            legs.append(
                LegRequest(
                    from_account_id=payer,
                    to_account_id=source_id,
                    amount=amount,
                    currency=pair["currency"],
                )
            )
            rest -= amount
    return legs


def source_ids_of(original: Any) -> list[str]:
    """Return the sources that paid for a recorded payment, in order."""
    return [each["account_id"] for each in original.get("drawn", ())]


def original_not_found(payment_id: str) -> RejectedError:
    """Return the error for a refund whose payment has no record.

    Such a refund is never sent: the payment could arrive first, and its credit would become cash.
    """
    detail = f"The payer has no payment {payment_id}, so the refund was not sent."
    problem = Problem(code="original_not_found", title="Original not found", detail=detail)
    return RejectedError(f"{detail} (original_not_found)", problem=problem)


def _net_credit(transfers: Sequence[LegRequest], account_id: str) -> Decimal:
    """Return what some transfers pay to an account, less what they take from it."""
    total = Decimal(0)
    for leg in transfers:
        text = amount_text(leg["amount"])
        if not re.fullmatch(r"[0-9]+(\.[0-9]+)?", text):
            raise invalid_request(f'{text!r} is not an amount. Use a number such as "10.50".')
        if leg["to_account_id"] == account_id:
            total += Decimal(text)
        if leg["from_account_id"] == account_id:
            total -= Decimal(text)
    return total
