"""A customer's activity: the wallet's statement, with the names and notes that only the app has."""

from sqlite3 import Row
from typing import Any

from .customers import Customers
from .ledger import payment_id_of
from .payments import Payments

LINES = 50
NOT_COMPLETED = ("pending", "review", "failed")
ALL_STATES = (*NOT_COMPLETED, "completed")


async def history(customers: Customers, payments: Payments, me: str) -> list[dict[str, Any]]:
    """Return the latest lines, newest first. Only a line that moved money has a `direction`."""
    # Read first, so that a payment that completes meanwhile is in at least one of the two lists.
    not_completed = requests(customers, payments, me, NOT_COMPLETED)
    statement = await payments.ledger.wallet.entries(me, limit=LINES)
    entries = statement["entries"]
    refunded = {each["refund_of"]["transaction_id"] for each in entries if "refund_of" in each}
    lines = []
    for entry in entries:
        payment_id = payment_id_of(entry["transaction_id"])
        line = describe(payments.visible_to(me, payment_id))
        line["name"] = customers.name_of(entry["counterparty_id"])
        line["amount"] = entry["amount"]
        line["direction"] = entry["direction"]
        line["at"] = entry["at"]
        line["is_refunded"] = entry["transaction_id"] in refunded
        lines.append(line)

    booked = {payment_id_of(entry["transaction_id"]) for entry in entries}
    lines += [line for line in not_completed if line["id"] not in booked]
    return sorted(lines, key=lambda line: line["at"], reverse=True)


def requests(
    customers: Customers, payments: Payments, me: str, states: tuple[str, ...] = ALL_STATES
) -> list[dict[str, Any]]:
    """Return lines for a customer's latest requests, newest first, without asking the wallet."""
    lines = []
    for state in states:  # each has its own limit, so that failures push nothing else out
        for payment in payments.latest(me, state, LINES):
            line = describe(payment)
            line["name"] = customers.name_of(payment["payee"])
            line["at"] = payment["created_at"]
            lines.append(line)
    return sorted(lines, key=lambda line: line["at"], reverse=True)


def describe(payment: Row | None) -> dict[str, Any]:
    """Return what the page may know of a payment. An operator's own transfer has no record."""
    if payment is None:
        return {"kind": "adjustment", "state": "completed"}
    shown = {name: payment[name] for name in ("id", "kind", "amount", "note", "state")}
    if payment["state"] == "failed":
        shown["reason"] = payment["reason"]
    return shown
