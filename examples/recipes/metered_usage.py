"""Metered usage: reserve an estimate, serve the request, and bill its cost exactly once.

Start a wallet (`make up`), then run this file. For another one, set EWALLET_URL and EWALLET_KEY.
"""

import os
from datetime import UTC, datetime, timedelta
from uuid import uuid4

from ewallet_client import Attempts, RejectedError, WalletClient

ATTEMPTS = Attempts(b"example")  # load 32 random bytes from your secret store instead
RUN = uuid4().hex[:8]  # every run opens accounts of its own
BANK, USER, REVENUE = (f"{name}-{RUN}" for name in ("bank", "user", "revenue"))


def reserve(wallet: WalletClient, request_id: str, estimate: str, until: datetime) -> bool:
    """Hold the estimate, and return whether to serve the request: False if its id is a repeat."""
    hold_id = ATTEMPTS.id("hold", request_id)
    call = {"call": uuid4().hex}  # so that any other call with this request id conflicts
    try:
        wallet.place_hold(USER, hold_id, estimate, expires_at=until.isoformat(), metadata=call)
    except RejectedError as error:
        if error.code != "idempotency_conflict":
            raise
        return False
    return True


@ATTEMPTS.repeat_after_timeout
def settle(wallet: WalletClient, request_id: str, cost: str) -> None:
    """Bill a request that was served, whatever it cost and whatever became of its hold."""
    closed = {"hold_expired", "hold_voided", "hold_captured"}
    while True:
        attempt = ATTEMPTS.current(wallet, USER, "usage", request_id)
        hold_id = ATTEMPTS.id("hold", request_id) if closed.isdisjoint(attempt.rejections) else None
        try:
            wallet.transfer(USER, REVENUE, cost, "USD", attempt.id, hold_id=hold_id, force=True)
        except RejectedError as error:
            if error.code not in closed:
                raise
        else:
            return


def main(wallet: WalletClient) -> None:
    """With 2.00, serve a request below its estimate, a repeat of it, and one that overruns."""
    wallet.open_account(BANK, "USD", overdraft_limit="unlimited")
    for account_id in (USER, REVENUE):
        wallet.open_account(account_id, "USD")
    wallet.transfer(BANK, USER, "2.00", "USD", "top-up-1")

    for request_id, cost in (("request-1", "0.40"), ("request-1", "0.40"), ("request-2", "1.75")):
        if reserve(wallet, request_id, "1.00", datetime.now(UTC) + timedelta(minutes=10)):
            settle(wallet, request_id, cost)
    for name, account_id in (("user", USER), ("revenue", REVENUE)):
        print(name, wallet.account(account_id)["balance"])


if __name__ == "__main__":
    url = os.environ.get("EWALLET_URL", "http://127.0.0.1:8080")
    with WalletClient(url, key=os.environ.get("EWALLET_KEY")) as client:
        main(client)
