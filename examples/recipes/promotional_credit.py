"""Promotional credit first: pay from it as far as it goes, and the rest in cash.

Start a wallet (`make up`), then run this file. For another one, set EWALLET_URL and EWALLET_KEY.
"""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from decimal import Decimal
from uuid import uuid4

from ewallet_client import RejectedError, WalletClient
from ewallet_client.types import RefundOf

RUN = uuid4().hex[:8]  # every run opens accounts of its own
BANK, PROMO, CASH, SHOP = (f"{name}-{RUN}" for name in ("bank", "promo", "cash", "shop"))


def pay(wallet: WalletClient, order_id: str, price: Decimal) -> bool:
    """Pay for an order, and return whether the customer could afford it."""
    credit = Decimal(0)
    with unless_short():
        paid = wallet.transfer(PROMO, SHOP, price, "USD", order_id, up_to=True)
        credit = Decimal(paid["amount"])
    with unless_short():
        if credit < price:
            wallet.transfer(CASH, SHOP, price - credit, "USD", order_id)
        return True
    if credit:
        original: RefundOf = {"from_account_id": PROMO, "transaction_id": order_id}
        wallet.transfer(SHOP, PROMO, credit, "USD", f"{order_id}-undo", refund_of=original)
    return False


@contextmanager
def unless_short() -> Iterator[None]:
    """Suppress the rejection of a payer that is short or frozen. Every retry gets it too."""
    try:
        yield
    except RejectedError as error:
        if error.code not in {
            "insufficient_funds",
            "spending_limit_exceeded",
            "from_account_not_open",
        }:
            raise


def main(wallet: WalletClient) -> None:
    """With 5 of credit and 20 in cash, order for 30, for 12 (twice) and for 3."""
    wallet.open_account(BANK, "USD", overdraft_limit="1000.00")
    for account_id in (PROMO, CASH, SHOP):
        wallet.open_account(account_id, "USD")
    wallet.transfer(BANK, PROMO, "5.00", "USD", "welcome-1")
    wallet.transfer(BANK, CASH, "20.00", "USD", "top-up-1")

    for order_id, price in (("order-1", 30), ("order-2", 12), ("order-2", 12), ("order-3", 3)):
        print(order_id, "paid" if pay(wallet, order_id, Decimal(price)) else "declined")
    for name, account_id in (("promo", PROMO), ("cash", CASH), ("shop", SHOP)):
        print(name, wallet.account(account_id)["balance"])


if __name__ == "__main__":
    url = os.environ.get("EWALLET_URL", "http://127.0.0.1:8080")
    with WalletClient(url, key=os.environ.get("EWALLET_KEY")) as client:
        main(client)
