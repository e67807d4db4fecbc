"""End-of-day reconciliation: statements explain the balances, and balances explain the totals.

Start a wallet (`make up`), then run this file. For another one, set EWALLET_URL and EWALLET_KEY.
"""

import os
from collections import defaultdict
from collections.abc import Callable, Iterator
from datetime import datetime, timedelta
from decimal import Decimal
from functools import partial
from typing import Any
from uuid import uuid4

from ewallet_client import WalletClient

RUN = uuid4().hex[:8]  # every run opens accounts of its own
BANK, ANN, SHOP = (f"{name}-{RUN}" for name in ("bank", "ann", "shop"))


def reconcile(wallet: WalletClient, opening: str, closing: str) -> Iterator[str]:
    """Yield every discrepancy between two timestamps. The wallet may be busy meanwhile."""
    since = (datetime.fromisoformat(opening) + timedelta(milliseconds=1)).isoformat()
    before = {each["account_id"]: each for each in pages(wallet.accounts, "accounts", at=opening)}
    sums: defaultdict[str, Decimal] = defaultdict(Decimal)
    for account in pages(wallet.accounts, "accounts", at=closing):
        account_id = account["account_id"]
        balance = Decimal(before[account_id]["balance"] if account_id in before else 0)
        statement = partial(wallet.entries, account_id)
        for entry in pages(statement, "entries", since=since, until=closing):
            balance += Decimal(entry["amount"]) * (1 if entry["direction"] == "credit" else -1)
        if balance != Decimal(account["balance"]):
            yield f"{account_id} has {account['balance']}, but its statement leads to {balance}"
        sums[account["currency"]] += balance
    for total in wallet.totals(at=closing)["totals"]:
        currency, posted = (
            total["currency"],
            Decimal(total["positive"]) + Decimal(total["negative"]),
        )
        if not sums[currency] == posted == -Decimal(total["in_transit"]):
            yield f"the {currency} balances add up to {sums[currency]}, but the totals are {total}"


def pages(fetch: Callable[..., Any], field: str, **query: str) -> Iterator[Any]:
    """Yield the items of all pages of a listing."""
    page = fetch(**query, limit=500)
    yield from page[field]
    while token := page["next_page_token"]:
        page = fetch(**query, limit=500, page_token=token)
        yield from page[field]


def main(wallet: WalletClient) -> None:
    """Reconcile a very short day, after the next one has begun."""
    wallet.open_account(BANK, "USD", overdraft_limit="1000.00")
    wallet.open_account(ANN, "USD")
    wallet.transfer(BANK, ANN, "100.00", "USD", "top-up-1")
    opening = wallet.totals()["at"]

    wallet.open_account(SHOP, "USD")
    wallet.transfer(ANN, SHOP, "30.00", "USD", "order-1")
    closing = wallet.totals()["at"]

    wallet.transfer(ANN, SHOP, "5.00", "USD", "order-2")
    print("discrepancies:", list(reconcile(wallet, opening, closing)))
    print("the shop closed with", wallet.account(SHOP, at=closing)["balance"])


if __name__ == "__main__":
    url = os.environ.get("EWALLET_URL", "http://127.0.0.1:8080")
    with WalletClient(url, key=os.environ.get("EWALLET_KEY")) as client:
        main(client)
