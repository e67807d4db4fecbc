"""Low-balance alert: warn once each time that an account falls below a threshold.

Start a wallet (`make up`), then run this file. For another one, set EWALLET_URL and EWALLET_KEY.
"""

import os
from collections.abc import Iterable, Iterator
from decimal import Decimal
from itertools import islice
from uuid import uuid4

from ewallet_client import WalletClient
from ewallet_client.types import AccountUpdate

RUN = uuid4().hex[:8]  # every run opens accounts of its own
BANK, ANN = (f"{name}-{RUN}" for name in ("bank", "ann"))


def alerts(updates: Iterable[AccountUpdate], threshold: Decimal) -> Iterator[AccountUpdate]:
    """Yield the first update that shows a low balance, and again after each recovery."""
    low: set[str] = set()
    for update in updates:
        if Decimal(update["balance"]) >= threshold:
            low.discard(update["account_id"])
        elif update["account_id"] not in low:
            low.add(update["account_id"])
            yield update


def main(wallet: WalletClient) -> None:
    """Let a balance go from 20 to 10, 8, 5, 25 and 2, with a threshold of 10."""
    wallet.open_account(BANK, "USD", overdraft_limit="unlimited")
    wallet.open_account(ANN, "USD")
    wallet.transfer(BANK, ANN, "20.00", "USD", "top-up-1")

    with wallet.subscribe(ANN) as updates:
        next(updates)  # the account's state: from here on, every change arrives
        for number, amount in enumerate(("10.00", "2.00", "3.00"), 1):
            wallet.transfer(ANN, BANK, amount, "USD", f"order-{number}")
        wallet.transfer(BANK, ANN, "20.00", "USD", "top-up-2")
        wallet.transfer(ANN, BANK, "23.00", "USD", "order-4")
        for alert in islice(alerts(updates, Decimal(10)), 2):
            print("low balance:", alert["balance"])


if __name__ == "__main__":
    url = os.environ.get("EWALLET_URL", "http://127.0.0.1:8080")
    with WalletClient(url, key=os.environ.get("EWALLET_KEY")) as client:
        main(client)
