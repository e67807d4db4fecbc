"""Chargeback: take back a top-up that the card's issuer has reversed, even if it is spent.

Start a wallet (`make up`), then run this file. For another one, set EWALLET_URL and EWALLET_KEY.
"""

import os
from decimal import Decimal
from functools import partial
from typing import Any
from uuid import uuid4

from attempts import current_attempt

from ewallet_client import RejectedError, UnavailableError, WalletClient
from ewallet_client.types import RefundOf

RUN = uuid4().hex[:8]  # every run opens accounts of its own
BANK, ANN, SHOP = (f"{name}-{RUN}" for name in ("bank", "ann", "shop"))


def charge_back(wallet: WalletClient, dispute_id: str, top_up_id: str, usd: Decimal) -> None:
    """Debit Ann for a reversed top-up, whatever she has left and whatever was refunded."""
    debit = partial(wallet.transfer, ANN, BANK, metadata={"dispute": dispute_id}, force=True)
    # In this order: if `refunded` includes this chargeback, then its attempt is found too.
    paid: Any = wallet.recorded_transfer(BANK, top_up_id)
    attempt = current_attempt(wallet, ANN, "chargeback", dispute_id)
    if "refunded" not in paid:
        raise UnavailableError(f"What is refunded of {top_up_id} is unknown. Try again.")
    left = Decimal(paid["amount"]) - Decimal(paid["refunded"])
    linked = Decimal(attempt.amount or min(usd, left))
    if linked:
        original = RefundOf(from_account_id=BANK, transaction_id=top_up_id)
        debit(linked, "USD", attempt.id, refund_of=original)
    if linked < usd:
        debit(usd - linked, "USD", current_attempt(wallet, ANN, "chargeback-rest", dispute_id).id)


def main(wallet: WalletClient) -> None:
    """Top up 50, spend 40, refund 5, charge back 50 twice, and try to spend more."""
    wallet.open_account(BANK, "USD", overdraft_limit="1000.00")
    for account_id in (ANN, SHOP):
        wallet.open_account(account_id, "USD")
    wallet.transfer(BANK, ANN, "50.00", "USD", "top-up-1")
    wallet.transfer(ANN, SHOP, "40.00", "USD", "order-1")
    top_up = RefundOf(from_account_id=BANK, transaction_id="top-up-1")
    wallet.transfer(ANN, BANK, "5.00", "USD", "refund-1", refund_of=top_up)

    charge_back(wallet, "dispute-1", "top-up-1", Decimal("50.00"))
    charge_back(wallet, "dispute-1", "top-up-1", Decimal("50.00"))  # a retry: nothing moves
    try:
        wallet.transfer(ANN, SHOP, "1.00", "USD", "order-2")
    except RejectedError as error:
        print(f"order-2: {error.code}")
    print("available", wallet.account(ANN)["available"])


if __name__ == "__main__":
    url = os.environ.get("EWALLET_URL", "http://127.0.0.1:8080")
    with WalletClient(url, key=os.environ.get("EWALLET_KEY")) as client:
        main(client)
