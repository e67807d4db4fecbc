"""Partial refund: return part of an order with its share of the fee, and never more than was paid.

Start a wallet (`make up`), then run this file. For another one, set EWALLET_URL and EWALLET_KEY.
"""

import os
from decimal import ROUND_DOWN, Decimal
from typing import Any
from uuid import uuid4

from ewallet_client import Attempts, ConflictError, RejectedError, UnavailableError, WalletClient
from ewallet_client.types import LegRequest, RefundedPair, RefundOf

ATTEMPTS = Attempts(b"example")  # load 32 random bytes from your secret store instead
RUN = uuid4().hex[:8]  # every run opens accounts of its own
BANK, BUYER, SELLER, FEES = (f"{name}-{RUN}" for name in ("bank", "buyer", "seller", "fees"))


@ATTEMPTS.require_decision
def refund(wallet: WalletClient, order_id: str, claim_id: str, usd: Decimal) -> None:
    """Return an amount to the buyer, and its share of the fee to the seller."""
    legs = [leg(SELLER, BUYER, usd)]
    if fee := fee_share(wallet, order_id, claim_id, usd):
        legs.append(leg(FEES, SELLER, fee))
    order = RefundOf(from_account_id=BUYER, transaction_id=order_id)
    try:
        ATTEMPTS.refund(wallet, legs, claim_id, refund_of=order)
    except ConflictError:
        # Another worker may have sent this claim as the last one, with the rest of the fee.
        if fee_share(wallet, order_id, claim_id, usd) == fee:
            raise
        refund(wallet, order_id, claim_id, usd)


def fee_share(wallet: WalletClient, order_id: str, claim_id: str, usd: Decimal) -> Decimal:
    """Return a claim's share of the fee that the seller paid. The last claim gets all the rest."""
    # In this order: if the order's refunds include this claim, then its attempt is found too.
    pairs = paid_pairs(wallet, order_id)
    attempt = ATTEMPTS.current(wallet, SELLER, "refund", claim_id)
    if attempt.record:  # a repeat must have the same amounts
        for each in attempt.record.get("transfers", ()):
            if each["from_account_id"] == FEES:
                return Decimal(each["amount"])
        return Decimal(0)

    sale = pairs.get((BUYER, SELLER))
    fee = pairs.get((SELLER, FEES))
    if sale is None or fee is None:
        return Decimal(0)
    fee_left = Decimal(fee["amount"]) - Decimal(fee["refunded"])
    if usd == Decimal(sale["amount"]) - Decimal(sale["refunded"]):
        return fee_left
    share = Decimal(fee["amount"]) * usd / Decimal(sale["amount"])
    return min(share.quantize(Decimal("0.01"), ROUND_DOWN), fee_left)


def paid_pairs(wallet: WalletClient, order_id: str) -> dict[tuple[str, str], RefundedPair]:
    """Return a transaction's sums and refunds by payer and payee. Any other payment has none."""
    try:
        order: Any = wallet.recorded_transfer(BUYER, order_id)
    except RejectedError as error:
        if error.code != "transfer_not_found":
            raise
        return {}  # ATTEMPTS.refund rejects the claim
    if "transfers" not in order or "refund_of" in order or order["status"] == "rejected":
        return {}
    if "refunds" not in order:
        raise UnavailableError(f"What is refunded of {order_id} is unknown. Try again.")
    return {(each["from_account_id"], each["to_account_id"]): each for each in order["refunds"]}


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
