"""Tip: raise an order's hold by the tip, without ever letting go of the price.

Start a wallet (`make up`), then run this file. For another one, set EWALLET_URL and EWALLET_KEY.
"""

import os
from decimal import Decimal
from uuid import uuid4

from ewallet_client import Attempts, RejectedError, WalletClient

ATTEMPTS = Attempts(b"example")  # load 32 random bytes from your secret store instead
RUN = uuid4().hex[:8]  # every run opens accounts of its own
BANK, DINER, COURIER = (f"{name}-{RUN}" for name in ("bank", "diner", "courier"))


@ATTEMPTS.repeat_after_timeout
def pay_with_tip(wallet: WalletClient, order_id: str, price: Decimal, tip: Decimal) -> str:
    """Capture the order's hold, with the tip if the diner can afford it. Return the amount paid."""
    expires_at = wallet.hold(DINER, order_id)["expires_at"]
    hold_id = ATTEMPTS.id("tip", order_id)
    total = price + tip
    try:
        wallet.place_hold(DINER, hold_id, total, expires_at=expires_at, replaces=order_id)
    except RejectedError as error:
        if not error.is_decided:  # an earlier call may have raised the hold
            raise
        hold_id = order_id  # the first hold is as it was
        total = price
    attempt = ATTEMPTS.current(wallet, DINER, "meal", order_id)
    paid = wallet.transfer(DINER, COURIER, total, "USD", attempt.id, hold_id=hold_id)
    if paid.get("replayed") and not wallet.net_amount(DINER, paid["transaction_id"]):
        raise RejectedError(f"{order_id} was paid and refunded. Use a new order id.")
    return paid["amount"]


def main(wallet: WalletClient) -> None:
    """Tip on two orders of 20. The diner has 47, which is enough for one of the tips."""
    wallet.open_account(BANK, "USD", overdraft_limit="unlimited")
    for account_id in (DINER, COURIER):
        wallet.open_account(account_id, "USD")
    wallet.transfer(BANK, DINER, "47.00", "USD", "top-up-1")
    for order_id in ("order-1", "order-2"):
        wallet.place_hold(DINER, order_id, "20.00")

    for order_id in ("order-1", "order-1", "order-2"):  # the second is a retry: nothing moves
        print(order_id, pay_with_tip(wallet, order_id, Decimal("20.00"), tip=Decimal("5.00")))
    print("available", wallet.account(DINER)["available"])


if __name__ == "__main__":
    url = os.environ.get("EWALLET_URL", "http://127.0.0.1:8080")
    with WalletClient(url, key=os.environ.get("EWALLET_KEY")) as client:
        main(client)
