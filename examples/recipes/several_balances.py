"""Several balances: spend grants of credit in the order of their expiry, and then cash.

Start a wallet (`make up`), then run this file. For another one, set EWALLET_URL and EWALLET_KEY.
"""

import os
from datetime import date, timedelta
from decimal import Decimal
from itertools import count
from typing import Any, NamedTuple
from uuid import uuid4

from ewallet_client import Attempts, RejectedError, UnknownOutcomeError, WalletClient
from ewallet_client.types import LegRequest, Problem, RefundOf

ATTEMPTS = Attempts(b"example")  # load 32 random bytes from your secret store instead
RUN = uuid4().hex[:8]  # every run opens accounts of its own
BANK, SHOP = (f"{name}-{RUN}" for name in ("bank", "shop"))
CASH, TILL, ESCROW = (f"{name}-{RUN}" for name in ("cash", "till", "escrow"))  # one per customer
CREDIT = f"{CASH}:credit:"
"""Begins the ids of the customer's credit accounts, of which each last day has one."""
SHARES_MAX = 13
"""Credit accounts in one step. Of a transaction's 16 legs, the till, escrow and cash need three."""
TIMEOUTS_MAX = 3
"""Steps that an order may lose to `coordination_timed_out`. Each takes ten seconds or more."""
REJECTIONS_MAX = 1_000
"""Rejected steps after which an order is declined, so that no fault makes it loop for ever."""


def open_till(wallet: WalletClient) -> None:
    """Open the two accounts that a customer needs beside her cash. She doesn't own them."""
    wallet.open_account(TILL, "USD", owner="grants", max_balance="0")
    wallet.open_account(ESCROW, "USD", owner="grants", overdraft_limit="100.00")  # for tickets


def credit_account(last_day: date) -> str:
    """Return an id that counts down, so that a listing has the expired accounts at its end."""
    return f"{CREDIT}{(date.max - last_day).days:07}:{last_day}"


@ATTEMPTS.repeat_after_timeout
def give_grant(wallet: WalletClient, grant_id: str, usd: str, last_day: date) -> str:
    """Give credit once for each grant id. Return the account that has it."""
    account_id = credit_account(last_day)
    wallet.open_account(account_id, "USD", owner="grants")
    attempt = ATTEMPTS.current(wallet, BANK, "grant", grant_id)
    wallet.transfer(BANK, account_id, usd, "USD", attempt.id, metadata={"grant": grant_id})
    return account_id


def split(wallet: WalletClient, due: Decimal, today: date) -> list[LegRequest]:
    """Return the legs that pay as much as possible from credit, the first to expire first."""
    valid = []
    for account in wallet.iter_accounts(owner="grants", prefix=CREDIT, limit=100):
        if account["account_id"] > credit_account(today):
            break
        valid.append(account)
    shares = []
    for account in reversed(valid):
        # `available` would omit what an unfinished order has reserved, although that may fail.
        share = min(due, Decimal(account["balance"]))
        if share > 0 and account["status"] == "open":
            shares.append(leg(account["account_id"], TILL, share))
            due -= share
    return shares


class Order(NamedTuple):
    """What the customer buys. Its steps and its ticket have both fields as metadata."""

    id: str
    price: str


def charge(wallet: WalletClient, order_id: str, price: Decimal, today: date) -> list[Any]:
    """Pay from credit and then cash, and return the steps. Or raise RejectedError."""
    if price != round(price, 2):  # the wallet would object only once credit is in escrow
        raise rejection("invalid_request", f"{price} has a fraction of a cent. Round it.")
    try:
        steps = finish(wallet, Order(order_id, str(price)), today)
    except RejectedError as error:
        if error.code == "invalid_request":  # the order's first write was invalid
            raise
        # Only a recorded step declines an order. With a ticket, the next order would pay this one.
        message = f"{order_id} is unfinished: {error}. Remove the cause, and charge it again."
        raise UnknownOutcomeError(message, problem=error.problem) from error
    last = steps[-1]
    if Decimal(last["metadata"]["price"]) != price:
        raise rejection("idempotency_conflict", f"{order_id} has another price. Use a new id.")
    if last["status"] == "rejected":
        raise rejection(last["code"], last["detail"])
    if last.get("replayed") and not wallet.net_amount(TILL, last["transaction_id"]):
        raise RejectedError(f"{order_id} was paid and refunded. Use a new order id.")
    return steps


def finish(wallet: WalletClient, order: Order, today: date) -> list[Any]:
    """Replay an order's steps, and take the rest. Return those that paid, or the rejected one."""
    completed: list[Any] = []
    codes: list[str] = []
    for number in count(1):
        escrowed = total([each["transfers"][0] for each in completed])
        step = take_step(wallet, order, number, escrowed, today)
        order = Order(**step["metadata"])  # the first step has fixed the price
        if step["status"] == "completed":
            completed.append(step)
            if step["transfers"][0]["to_account_id"] == SHOP:
                return completed
        else:
            codes.append(step["code"])
            if is_final(step, codes):
                break
    for each in completed:
        give_back(wallet, each)
    return [step]


def is_final(step: Any, codes: list[str]) -> bool:
    """Return whether a rejected step declines its order, whose rejections so far are `codes`."""
    if len(codes) == REJECTIONS_MAX:
        return True
    if step["code"] == "coordination_timed_out":
        return codes.count("coordination_timed_out") == TIMEOUTS_MAX
    payer = step["transfers"][step["leg"] or 0]["from_account_id"]
    is_spent_or_frozen = step["code"] in {"insufficient_funds", "from_account_not_open"}
    return not (payer.startswith(CREDIT) and is_spent_or_frozen)


def take_step(
    wallet: WalletClient, order: Order, number: int, escrowed: Decimal, today: date
) -> Any:
    """Return a step's outcome. Of concurrent repeats, the first to send it chooses its legs."""
    step_id = ATTEMPTS.id("charge", order.id, number)
    step = find_step(wallet, step_id)
    while step is None or step["status"] == "pending":
        if step is None:
            step = {"transfers": plan(wallet, order, escrowed, today), "metadata": order._asdict()}
        try:
            return wallet.transaction(step["transfers"], step_id, metadata=step["metadata"])
        except RejectedError:
            step = find_step(wallet, step_id)
            if step is None:
                raise
    return step | {"replayed": True}


def find_step(wallet: WalletClient, step_id: str) -> Any:
    """Return the record of a step, or None if there is none."""
    try:
        return wallet.recorded_transfer(TILL, step_id)
    except RejectedError as error:
        if error.code != "transfer_not_found":
            raise
        return None


def plan(wallet: WalletClient, order: Order, escrowed: Decimal, today: date) -> list[LegRequest]:
    """Return the legs that pay the shop or, if they would be too many, move credit to escrow."""
    due = Decimal(order.price) - escrowed
    while True:
        shares = split(wallet, due, today)
        cash = due - total(shares)
        # An unaffordable order gathers nothing. Its legs leave the till short, so it is rejected.
        needs_escrow = len(shares) > SHARES_MAX and has_cash(wallet, cash)
        if needs_escrow:
            ticket_id = ATTEMPTS.id("ticket", f"{order.id} {order.price}")
            wallet.place_hold(ESCROW, ticket_id, "0.01", metadata=order._asdict())
        if (needs_escrow or cash) and finish_earlier_order(wallet, order, today):
            continue
        if cash and total(split(wallet, due, today)) > total(shares):
            continue  # an order gave credit back, and its ticket was voided in between
        break
    shares = shares[:SHARES_MAX]
    if needs_escrow:
        return [leg(TILL, ESCROW, total(shares)), *shares]
    rest = [leg(payer, TILL, usd) for payer, usd in ((ESCROW, escrowed), (CASH, cash)) if usd]
    return [leg(TILL, SHOP, Decimal(order.price)), *shares, *rest]


def finish_earlier_order(wallet: WalletClient, order: Order, today: date) -> bool:
    """Finish the order with the oldest ticket, unless that is this one. Return whether one was."""
    ticket = min(wallet.iter_holds(ESCROW), key=lambda each: each["sequence"], default=None)
    if ticket is None or ticket["metadata"]["id"] == order.id:
        return False
    finish(wallet, Order(**ticket["metadata"]), today)
    wallet.void_hold(ESCROW, ticket["hold_id"])
    return True


@ATTEMPTS.repeat_after_timeout
def give_back(wallet: WalletClient, step: Any) -> None:
    """Refund a step, once. To refund an order, give back all its steps, the last one first."""
    legs = [
        leg(each["to_account_id"], each["from_account_id"], Decimal(each["amount"]))
        for each in step["transfers"]
    ]
    original = RefundOf(from_account_id=TILL, transaction_id=step["transaction_id"])
    attempt = ATTEMPTS.current(wallet, legs[0]["from_account_id"], "back", step["transaction_id"])
    wallet.transaction(legs, attempt.id, refund_of=original)


def has_cash(wallet: WalletClient, usd: Decimal) -> bool:
    """Return False if the customer certainly can't pay an amount in cash."""
    if not usd:
        return True
    try:
        account = wallet.account(CASH)
    except RejectedError as error:
        if error.code != "account_not_found":
            raise
        return False
    return usd <= Decimal(account["balance"]) + Decimal(account["overdraft_limit"])


def leg(payer: str, payee: str, usd: Decimal) -> LegRequest:
    """Return one transfer of a transaction."""
    return {"from_account_id": payer, "to_account_id": payee, "amount": usd, "currency": "USD"}


def total(legs: list[LegRequest]) -> Decimal:
    """Return the sum of some transfers."""
    return sum((Decimal(each["amount"]) for each in legs), Decimal(0))


def rejection(code: str, detail: str) -> RejectedError:
    """Return the error for an order that took nothing."""
    return RejectedError(detail, problem=Problem(code=code, title="Order declined", detail=detail))


def main(wallet: WalletClient) -> None:
    """With 20 in cash and 21 daily grants of 1, one expired, order for 41, 15 (twice) and 7."""
    wallet.open_account(BANK, "USD", overdraft_limit="1000.00")
    for account_id in (CASH, SHOP):
        wallet.open_account(account_id, "USD")
    open_till(wallet)
    wallet.transfer(BANK, CASH, "20.00", "USD", "top-up-1")
    today = date(2031, 2, 3)
    for days in range(-1, 20):
        give_grant(wallet, f"grant-{days}", "1.00", today + timedelta(days=days))

    for order_id, price in (("order-1", 41), ("order-2", 15), ("order-2", 15), ("order-3", 7)):
        try:
            charge(wallet, order_id, Decimal(price), today)
        except RejectedError as error:
            print(f"{order_id}: {error.code}")
    expired = credit_account(today - timedelta(days=1))
    for name, account_id in (("expired", expired), ("cash", CASH), ("shop", SHOP)):
        print(name, wallet.account(account_id)["balance"])


if __name__ == "__main__":
    url = os.environ.get("EWALLET_URL", "http://127.0.0.1:8080")
    with WalletClient(url, key=os.environ.get("EWALLET_KEY")) as client:
        main(client)
