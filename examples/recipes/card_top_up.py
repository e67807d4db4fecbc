"""Card top-up: credit a charge exactly once, however often its webhook arrives or is rejected.

Start a wallet (`make up`), then run this file. For another one, set EWALLET_URL and EWALLET_KEY.
"""

import os
from uuid import uuid4

from ewallet_client import Attempts, ConflictError, WalletClient, WalletError

ATTEMPTS = Attempts(b"example")  # load 32 random bytes from your secret store instead
RUN = uuid4().hex[:8]  # every run opens accounts of its own
CARDS, ANN = (f"{name}-{RUN}" for name in ("cards", "ann"))


def top_up(wallet: WalletClient, charge_id: str, account_id: str, amount: str) -> int:
    """Credit a card charge. Return the webhook's HTTP status: 503 asks for another delivery."""
    try:
        attempt = ATTEMPTS.current(wallet, CARDS, "top-up", charge_id)
        metadata = {"charge": charge_id}
        wallet.transfer(CARDS, account_id, amount, "USD", attempt.id, metadata=metadata)
    except ConflictError as error:
        print(f"{charge_id} needs a person: {error}")
        return 202  # another delivery would only conflict again
    except WalletError as error:
        print(f"{charge_id} is not confirmed: {error.code}")
        return 503
    return 200


def main(wallet: WalletClient) -> None:
    """Deliver a webhook before Ann's account is open, and twice afterwards."""
    wallet.open_account(CARDS, "USD", overdraft_limit="unlimited")
    print(top_up(wallet, "charge-1", ANN, "50.00"))
    wallet.open_account(ANN, "USD")
    print(top_up(wallet, "charge-1", ANN, "50.00"))
    print(top_up(wallet, "charge-1", ANN, "50.00"))  # a repeat: nothing moves
    print("ann", wallet.account(ANN)["balance"])


if __name__ == "__main__":
    url = os.environ.get("EWALLET_URL", "http://127.0.0.1:8080")
    with WalletClient(url, key=os.environ.get("EWALLET_KEY")) as client:
        main(client)
