"""Partial refund: return part of an order with its share of the fee, and never more than was paid.

Start a wallet (`make up`), then run this file. For another one, set EWALLET_URL and EWALLET_KEY.
"""

import os
from decimal import ROUND_DOWN, Decimal
from uuid import uuid4

from ewallet_client import Attempts, RejectedError, WalletClient
from ewallet_client.types import LegRequest, RefundOf

ATTEMPTS = Attempts(b"example")  # load 32 random bytes from your secret store instead
RUN = uuid4().hex[:8]  # every run opens accounts of its own
BANK, BUYER, SELLER, FEES = (f"{name}-{RUN}" for name in ("bank", "buyer", "seller", "fees"))


def refund(wallet: WalletClient, order_id: str, claim_id: str, usd: Decimal) -> None:
    """Return an amount to the buyer, and the fee of 3 % on it to the seller."""
    legs = [leg(SELLER, BUYER, usd)]
    # Rounded down, so that the parts never add up to more than the order's fee.
    if fee := (usd * Decimal("0.03")).quantize(Decimal("0.01"), ROUND_DOWN):
        legs.append(leg(FEES, SELLER, fee))
    order = RefundOf(from_account_id=BUYER, transaction_id=order_id)
    ATTEMPTS.refund(wallet, legs, claim_id, refund_of=order)


def leg(payer: str, payee: str, usd: Decimal) -> LegRequest:
    """Return one transfer of a transaction."""
    return {"from_account_id": payer, "to_account_id": payee, "amount": usd, "currency": "USD"}


def main(wallet: WalletClient) -> None:
    """Refund part of an order twice, and then try to refund all of it."""
    wallet.open_account(BANK, "USD", overdraft_limit="unlimited")
    for account_id in (BUYER, SELLER, FEES):
        wallet.open_account(account_id, "USD")
    wallet.transfer(BANK, BUYER, "100.00", "USD", "top-up-1")
    purchase = [leg(BUYER, SELLER, Decimal("40.00")), leg(SELLER, FEES, Decimal("1.20"))]
    wallet.transaction(purchase, "order-1")

    refund(wallet, "order-1", "claim-1", Decimal("10.00"))
    refund(wallet, "order-1", "claim-1", Decimal("10.00"))  # a retry: nothing moves
    try:
        refund(wallet, "order-1", "claim-2", Decimal("40.00"))
    except RejectedError as error:
        print(f"claim-2: {error.code}")

    for name, account_id in (("buyer", BUYER), ("seller", SELLER), ("fees", FEES)):
        print(name, wallet.account(account_id)["balance"])


if __name__ == "__main__":
    url = os.environ.get("EWALLET_URL", "http://127.0.0.1:8080")
    with WalletClient(url, key=os.environ.get("EWALLET_KEY")) as client:
        main(client)
