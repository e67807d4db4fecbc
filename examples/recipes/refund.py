"""Refund an order with its fee, at most once however often the button is pressed.

Start a wallet (`make up`), then run this file. EWALLET_URL names a wallet elsewhere.
"""

import os
from typing import Any
from uuid import uuid4

from ewallet_client import WalletClient
from ewallet_client.types import LegRequest

RUN = uuid4().hex[:8]  # every run opens accounts of its own
BANK, BUYER, SELLER, FEES = (f"{name}-{RUN}" for name in ("bank", "buyer", "seller", "fees"))


def refund(wallet: WalletClient, buyer: str, order_id: str) -> None:
    """Reverse every transfer of an order's transaction."""
    order: Any = wallet.recorded_transfer(buyer, order_id)
    if order["status"] != "completed":
        raise ValueError(f"{order_id} is {order['status']}, so there is nothing to refund")
    reversals: list[LegRequest] = [
        {
            "from_account_id": leg["to_account_id"],
            "to_account_id": leg["from_account_id"],
            "amount": leg["amount"],
            "currency": leg["currency"],
            "reference": f"Refund of {order_id}",
        }
        for leg in order["transfers"]
    ]
    # The id depends on the order alone, so every further refund of it is a retry.
    wallet.transaction(reversals, transaction_id=f"refund-{order_id}")


def main(wallet: WalletClient) -> None:
    """Pay for two orders, and try to refund the first one twice."""
    wallet.open_account(BANK, "USD", overdraft_limit="1000.00")
    for account_id in (BUYER, SELLER, FEES):
        wallet.open_account(account_id, "USD")
    wallet.transfer(BANK, BUYER, "100.00", "USD", "top-up-1")
    purchase: list[LegRequest] = [
        {"from_account_id": BUYER, "to_account_id": SELLER, "amount": "40.00", "currency": "USD"},
        {"from_account_id": SELLER, "to_account_id": FEES, "amount": "1.20", "currency": "USD"},
    ]
    for order_id in ("order-1", "order-2"):
        wallet.transaction(purchase, order_id)

    for attempt in ("refunded", "refunded again"):
        refund(wallet, BUYER, "order-1")
        buyer, seller, fees = (wallet.account(each)["balance"] for each in (BUYER, SELLER, FEES))
        print(f"{attempt}: buyer {buyer}, seller {seller}, fees {fees}")


if __name__ == "__main__":
    with WalletClient(os.environ.get("EWALLET_URL", "http://127.0.0.1:8080")) as client:
        main(client)
