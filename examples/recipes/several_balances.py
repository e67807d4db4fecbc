"""Several balances: spend grants of credit in the order of their expiry, and then cash.

Start a wallet (`make up`), then run this file. For another one, set EWALLET_URL and EWALLET_KEY.
"""

import os
from datetime import date
from decimal import Decimal
from uuid import uuid4

from attempts import TIMEOUTS_MAX, derive_id, find_record

from ewallet_client import RejectedError, WalletClient
from ewallet_client.types import LegRequest

RUN = uuid4().hex[:8]  # every run opens accounts of its own
BANK, CASH, TILL, SHOP = (f"{name}-{RUN}" for name in ("bank", "cash", "till", "shop"))
GRANTS = f"{CASH}:grant:"
"""Begins the id of each of the customer's grants. Its last day follows, such as 2031-02-03."""
GRANTS_MAX = 14
"""A transaction has at most 16 legs, two of which are the till's and the cash's."""


def charge(wallet: WalletClient, order_id: str, price: Decimal, today: date) -> None:
    """Pay for an order from grants and then cash, or raise RejectedError and take nothing."""
    attempt = 1
    timeouts = 0
    while True:
        transaction_id = derive_id("charge", order_id, attempt)
        record = find_record(wallet, TILL, transaction_id)
        if record is None:
            shares = split(wallet, price, today)
        else:  # a repeat sends the same legs, whatever the balances are now
            shares = [
                leg(each["from_account_id"], TILL, each["amount"])
                for each in record["transfers"][1:]
            ]
        legs = [leg(TILL, SHOP, price), *shares]
        try:
            wallet.transaction(legs, transaction_id)
        except RejectedError as error:
            payer = legs[error.leg or 0]["from_account_id"]
            if error.code == "idempotency_conflict" and record is None:
                continue  # a concurrent repeat came first
            if error.code == "coordination_timed_out":
                timeouts += 1
                if timeouts == TIMEOUTS_MAX:
                    raise
            elif error.code != "insufficient_funds" or not payer.startswith(GRANTS):
                raise
            attempt += 1  # after a timeout, or another order spent the grant after `split` read it
        else:
            return


def split(wallet: WalletClient, price: Decimal, today: date) -> list[LegRequest]:
    """Return the legs that pay the price into the till. Cash is asked for whatever is left."""
    legs: list[LegRequest] = []
    for grant in wallet.iter_accounts(owner="grants", prefix=GRANTS):  # by id, so by expiry
        is_valid = grant["account_id"] >= f"{GRANTS}{today}" and grant["status"] == "open"
        share = min(price, Decimal(grant["available"]))
        if is_valid and share > 0 and len(legs) < GRANTS_MAX:
            legs.append(leg(grant["account_id"], TILL, share))
            price -= share
    return [*legs, leg(CASH, TILL, price)] if price else legs


def leg(payer: str, payee: str, usd: Decimal | str) -> LegRequest:
    """Return one transfer of a transaction."""
    return {"from_account_id": payer, "to_account_id": payee, "amount": usd, "currency": "USD"}


def give_grant(wallet: WalletClient, usd: str, last_day: date) -> str:
    """Open the one grant that ends on a day, which the customer doesn't own. Return its id."""
    grant_id = f"{GRANTS}{last_day}"
    wallet.open_account(grant_id, "USD", owner="grants")
    wallet.transfer(BANK, grant_id, usd, "USD", grant_id)
    return grant_id


def main(wallet: WalletClient) -> None:
    """With 20 in cash and three grants of 5, one expired, order for 31, 7 (twice) and 4."""
    wallet.open_account(BANK, "USD", overdraft_limit="1000.00")
    for account_id in (CASH, TILL, SHOP):
        wallet.open_account(account_id, "USD")
    wallet.transfer(BANK, CASH, "20.00", "USD", "top-up-1")
    grants = [give_grant(wallet, "5.00", date(2031, month, 28)) for month in (1, 2, 3)]

    for order_id, price in (("order-1", 31), ("order-2", 7), ("order-2", 7), ("order-3", 4)):
        try:
            charge(wallet, order_id, Decimal(price), today=date(2031, 2, 3))
        except RejectedError as error:
            print(f"{order_id}: {error.code}")
    print("grants", *(wallet.account(each)["balance"] for each in grants))
    for name, account_id in (("cash", CASH), ("shop", SHOP)):
        print(name, wallet.account(account_id)["balance"])


if __name__ == "__main__":
    url = os.environ.get("EWALLET_URL", "http://127.0.0.1:8080")
    with WalletClient(url, key=os.environ.get("EWALLET_KEY")) as client:
        main(client)
