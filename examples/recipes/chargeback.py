"""Chargeback: take back a top-up that the card's issuer has reversed, even if it is spent.

Start a wallet (`make up`), then run this file. For another one, set EWALLET_URL and EWALLET_KEY.
"""

import os
from uuid import uuid4

from ewallet_client import RejectedError, WalletClient

RUN = uuid4().hex[:8]  # every run opens accounts of its own
BANK, ANN, SHOP = (f"{name}-{RUN}" for name in ("bank", "ann", "shop"))


def charge_back(wallet: WalletClient, dispute_id: str, amount: str) -> None:
    """Debit Ann for a reversed top-up, whatever she has left."""
    wallet.transfer(ANN, BANK, amount, "USD", dispute_id, reference="Chargeback", force=True)


def main(wallet: WalletClient) -> None:
    """Top up 50, spend 40, charge back 50 twice, and try to spend more."""
    wallet.open_account(BANK, "USD", overdraft_limit="1000.00")
    for account_id in (ANN, SHOP):
        wallet.open_account(account_id, "USD")
    wallet.transfer(BANK, ANN, "50.00", "USD", "top-up-1")
    wallet.transfer(ANN, SHOP, "40.00", "USD", "order-1")

    charge_back(wallet, "dispute-1", "50.00")
    charge_back(wallet, "dispute-1", "50.00")  # a retry: nothing moves
    try:
        wallet.transfer(ANN, SHOP, "1.00", "USD", "order-2")
    except RejectedError as error:
        print(f"order-2: {error.code}")
    print("available", wallet.account(ANN)["available"])


if __name__ == "__main__":
    url = os.environ.get("EWALLET_URL", "http://127.0.0.1:8080")
    with WalletClient(url, key=os.environ.get("EWALLET_KEY")) as client:
        main(client)
