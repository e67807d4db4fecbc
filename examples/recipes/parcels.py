"""Shipment in parcels: reserve an order's price at once, and charge each item when it ships.

Start a wallet (`make up`), then run this file. For another one, set EWALLET_URL and EWALLET_KEY.
"""

import os
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from uuid import uuid4

from ewallet_client import Attempts, RejectedError, WalletClient
from ewallet_client.types import Hold

ATTEMPTS = Attempts(b"example")  # load 32 random bytes from your secret store instead
RUN = uuid4().hex[:8]  # every run opens accounts of its own
BANK, BUYER, SHOP = (f"{name}-{RUN}" for name in ("bank", "buyer", "shop"))
ORDERED_AT = datetime.now(UTC)


@ATTEMPTS.require_decision
def reserve(wallet: WalletClient, prices: Mapping[str, str], until: datetime) -> bool:
    """Hold the price of each item, by the item's id. If one is rejected, release the others.

    Return False for a repeat after one of the holds has been released, or an item refunded.
    """
    placed = []
    try:
        for item_id, price in prices.items():
            hold_id = ATTEMPTS.id("item", item_id)
            placed.append(wallet.place_hold(BUYER, hold_id, price, expires_at=until.isoformat()))
    except RejectedError as error:
        if not error.is_decided:  # an earlier call may have reserved all items
            raise
        for hold in placed:
            if hold["status"] == "open":
                wallet.void_hold(BUYER, hold["hold_id"])
        raise
    return all(is_covered(wallet, hold) for hold in placed)


def is_covered(wallet: WalletClient, hold: Hold) -> bool:
    """Return whether an item's price is still reserved, or is paid and not refunded."""
    if capture_id := hold["transaction_id"]:
        return wallet.net_amount(BUYER, capture_id) > 0
    return hold["status"] == "open"


@ATTEMPTS.repeat_after_timeout
def ship(wallet: WalletClient, item_id: str, price: str) -> None:
    """Charge for an item. Send it only after this has returned."""
    attempt = ATTEMPTS.current(wallet, BUYER, "parcel", item_id)
    hold_id = ATTEMPTS.id("item", item_id)
    paid = wallet.transfer(BUYER, SHOP, price, "USD", attempt.id, hold_id=hold_id)
    if paid.get("replayed") and not wallet.net_amount(BUYER, paid["transaction_id"]):
        raise RejectedError(f"{item_id} was paid and refunded. Use a new item id.")


def main(wallet: WalletClient) -> None:
    """With 50, order two items and ship one. Then order two more, of which only one is covered."""
    wallet.open_account(BANK, "USD", overdraft_limit="unlimited")
    for account_id in (BUYER, SHOP):
        wallet.open_account(account_id, "USD")
    wallet.transfer(BANK, BUYER, "50.00", "USD", "top-up-1")
    until = ORDERED_AT + timedelta(days=30)

    reserve(wallet, {"order-1:lamp": "25.00", "order-1:bulb": "5.00"}, until)
    ship(wallet, "order-1:lamp", "25.00")
    ship(wallet, "order-1:lamp", "25.00")  # a retry: nothing moves
    try:
        reserve(wallet, {"order-2:mug": "10.00", "order-2:pot": "15.00"}, until)
    except RejectedError as error:
        print(f"order-2: {error.code}")
    buyer = wallet.account(BUYER)
    print(f"balance {buyer['balance']}, held {buyer['held']}")


if __name__ == "__main__":
    url = os.environ.get("EWALLET_URL", "http://127.0.0.1:8080")
    with WalletClient(url, key=os.environ.get("EWALLET_KEY")) as client:
        main(client)
