"""Watch two accounts while money moves between them.

Start a wallet (`make up`), and in another terminal:

    .venv/bin/python examples/live_balances.py

EWALLET_URL names a wallet elsewhere. Run it as often as you like: every run opens accounts of its
own.
"""

import asyncio
import os
from uuid import uuid4

from ewallet_client import AsyncSubscription, AsyncWalletClient, RejectedError

URL = os.environ.get("EWALLET_URL", "http://127.0.0.1:8080")
RUN = uuid4().hex[:8]
SHOP, ALICE = f"shop-{RUN}", f"alice-{RUN}"


async def main() -> None:
    """Open two accounts, watch them, and move money."""
    # `timeout_s` is how long a call may take, with all its retries, before it gives up.
    async with AsyncWalletClient(URL, timeout_s=30) as client:
        # Money comes from accounts that may go below zero: the shop may owe 100 dollars.
        await client.open_account(SHOP, "USD", overdraft_limit="100.00")
        await client.open_account(ALICE, "USD")

        # The subscription ends with the block. It reconnects by itself, and misses no change.
        async with client.subscribe(SHOP, ALICE) as live:
            # The first message about each account is its state. After that comes every change.
            for _ in range(2):
                state = await anext(live)
                print(f"{state['account_id']} has {state['balance']} {state['currency']}")

            await asyncio.gather(move_money(client), print_changes(live))


async def move_money(client: AsyncWalletClient) -> None:
    """Make some transfers, one of them twice, and one that is rejected."""
    for number, amount in enumerate(("10.00", "2.50"), 1):
        # Without a response, the client retries the transfer until it knows the outcome. You can
        # retry too, even a year later. The money moves once, because the id is the same.
        paid = await client.transfer(SHOP, ALICE, amount, "USD", f"order-{number}")
        print(f"paid {amount}: the shop has {paid['balance']}")
    await client.transfer(SHOP, ALICE, "2.50", "USD", "order-2")  # again: nothing moves

    try:
        await client.transfer(ALICE, SHOP, "1000.00", "USD", "refund-1")
    except RejectedError as rejection:
        print(f"rejected: {rejection}")
    await client.transfer(ALICE, SHOP, "12.50", "USD", "refund-2")


async def print_changes(live: AsyncSubscription) -> None:
    """Print every change, until the last transfer has reached both accounts."""
    open_ends = {SHOP, ALICE}
    while open_ends:
        update = await anext(live)
        # If an account changes faster than this program reads, a state with `conflated` set
        # replaces the changes that it missed. There are too few changes here for that.
        if update["type"] == "change":
            account_id, direction = update["account_id"], update["direction"]
            # Within a transaction, only an account's last change has a balance that it ever had.
            now = "" if update.get("intermediate") else f", now {update['balance']}"
            print(f"  {account_id}: {direction} {update['amount']}{now}")
            if update["transaction_id"] == "refund-2" and direction in ("debit", "credit"):
                open_ends.discard(account_id)


if __name__ == "__main__":
    asyncio.run(main())
