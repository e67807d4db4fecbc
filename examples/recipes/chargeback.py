"""Chargeback: take back a disputed payment even if it is spent, and return it if the shop wins.

Start a wallet (`make up`), then run this file. For another one, set EWALLET_URL and EWALLET_KEY.
"""

import os
from decimal import Decimal
from functools import partial
from typing import Any
from uuid import uuid4

from ewallet_client import Attempt, Attempts, UnavailableError, WalletClient
from ewallet_client.types import RefundOf

ATTEMPTS = Attempts(b"example")  # load 32 random bytes from your secret store instead
RUN = uuid4().hex[:8]  # every run opens accounts of its own
CARDS, SHOP, SUPPLIER = (f"{name}-{RUN}" for name in ("cards", "shop", "supplier"))


@ATTEMPTS.repeat_after_timeout
def charge_back(wallet: WalletClient, dispute_id: str, order_id: str, usd: Decimal) -> Decimal:
    """Debit the shop, whatever it has left. Return the part that counts as a refund."""
    labels = {"dispute": dispute_id, "chargeback_of": order_id}

    def debit(amount: Decimal, attempt: Attempt, original: RefundOf | None = None) -> None:
        metadata = attempt.record["metadata"] if attempt.record else labels  # a repeat must match
        pay = partial(wallet.transfer, SHOP, CARDS, amount, "USD", attempt.id)
        pay(metadata=metadata, refund_of=original, force=True)

    # In this order: if `refunded` includes this chargeback, then its attempt is found too.
    paid: Any = wallet.recorded_transfer(CARDS, order_id)
    attempt = ATTEMPTS.current(wallet, SHOP, "chargeback", dispute_id)
    for pair in paid.get("refunds", ()):  # an order with a fee or credit has several
        if (pair["from_account_id"], pair["to_account_id"]) == (CARDS, SHOP):
            paid = pair
    if "refunded" not in paid:
        raise UnavailableError(f"What is refunded of {order_id} is unknown. Try again.")
    left = Decimal(paid["amount"]) - Decimal(paid["refunded"])
    linked = Decimal(attempt.record["amount"]) if attempt.record else min(usd, left)
    if linked:
        debit(linked, attempt, RefundOf(from_account_id=CARDS, transaction_id=order_id))
    if linked < usd:
        debit(usd - linked, ATTEMPTS.current(wallet, SHOP, "chargeback-rest", dispute_id))
    return linked


@ATTEMPTS.repeat_after_timeout
def win_dispute(wallet: WalletClient, dispute_id: str, order_id: str, usd: Decimal) -> str | None:
    """Return a chargeback to the shop. Return the id that later refunds name, if there is one."""
    linked = charge_back(wallet, dispute_id, order_id, usd)  # in case the verdict arrives first
    credit = partial(wallet.transfer, CARDS, SHOP, metadata={"dispute": dispute_id}, force=True)
    if linked < usd:  # as a refund, so that it can't be refunded to the customer a second time
        rest_id = ATTEMPTS.current(wallet, SHOP, "chargeback-rest", dispute_id).id
        rest = RefundOf(from_account_id=SHOP, transaction_id=rest_id)
        attempt = ATTEMPTS.current(wallet, CARDS, "won-rest", dispute_id)
        credit(usd - linked, "USD", attempt.id, refund_of=rest)
    if not linked:
        return None
    chargeback = ATTEMPTS.current(wallet, SHOP, "chargeback", dispute_id)
    metadata = {"dispute": dispute_id, "reverses_refund": chargeback.id}  # it is no new sale
    attempt = ATTEMPTS.current(wallet, CARDS, "won", dispute_id)
    return credit(linked, "USD", attempt.id, metadata=metadata)["transaction_id"]


def main(wallet: WalletClient) -> None:
    """Sell for 40, spend 30, refund 5, and get a chargeback of 40. Then win, and refund 4 more."""
    wallet.open_account(CARDS, "USD", overdraft_limit="unlimited")
    for account_id in (SHOP, SUPPLIER):
        wallet.open_account(account_id, "USD")
    wallet.transfer(CARDS, SHOP, "40.00", "USD", "order-1")
    wallet.transfer(SHOP, SUPPLIER, "30.00", "USD", "invoice-1")
    order = RefundOf(from_account_id=CARDS, transaction_id="order-1")
    wallet.transfer(SHOP, CARDS, "5.00", "USD", "refund-1", refund_of=order)

    charge_back(wallet, "dispute-1", "order-1", Decimal("40.00"))
    charge_back(wallet, "dispute-1", "order-1", Decimal("40.00"))  # a retry: nothing moves
    print("charged back:", wallet.account(SHOP)["available"])
    if payment_id := win_dispute(wallet, "dispute-1", "order-1", Decimal("40.00")):
        payment = RefundOf(from_account_id=CARDS, transaction_id=payment_id)
        wallet.transfer(SHOP, CARDS, "4.00", "USD", "refund-2", refund_of=payment)
    print("won and refunded:", wallet.account(SHOP)["available"])


if __name__ == "__main__":
    url = os.environ.get("EWALLET_URL", "http://127.0.0.1:8080")
    with WalletClient(url, key=os.environ.get("EWALLET_KEY")) as client:
        main(client)
