"""Transaction ids for transfers that must happen in the end, and only once. Recipes import this."""

import hmac
import json
from typing import Any, NamedTuple

from ewallet_client import RejectedError, WalletClient

SECRET = b"example"
"""Load 32 random bytes from your secret store instead. With another secret, a repeat pays again."""


def derive_id(purpose: str, business_id: str, attempt: int = 1) -> str:
    """Return an id that is the same on every call, and that nobody can guess without the secret."""
    message = json.dumps([purpose, business_id, attempt]).encode()
    return f"{purpose}-{hmac.new(SECRET, message, 'sha256').hexdigest()[:32]}"


class Attempt(NamedTuple):
    """The first attempt at a payment that has not been rejected."""

    id: str
    amount: str | None
    """Its amount, if it is a single transfer that is pending or completed."""
    rejections: list[str]
    """The error codes of the attempts before it."""


def current_attempt(wallet: WalletClient, payer: str, purpose: str, business_id: str) -> Attempt:
    """Return the attempt to send. Only a rejection that the wallet has recorded ends one."""
    rejections: list[str] = []
    while True:
        attempt_id = derive_id(purpose, business_id, len(rejections) + 1)
        record = find_record(wallet, payer, attempt_id)
        if record is None:
            return Attempt(attempt_id, None, rejections)
        if record["status"] != "rejected":
            return Attempt(attempt_id, record.get("amount"), rejections)
        rejections.append(record["code"])


def find_record(wallet: WalletClient, payer: str, transaction_id: str) -> Any:
    """Return the record of a transfer or transaction, or None if there is none."""
    try:
        return wallet.recorded_transfer(payer, transaction_id)
    except RejectedError as error:
        if error.code != "transfer_not_found":
            raise
        return None
