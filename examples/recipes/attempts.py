"""Transaction ids for payments that may need several attempts, but pay once. Recipes import it."""

import hmac
import json
from collections.abc import Callable
from functools import wraps
from itertools import chain, count
from typing import Any, NamedTuple, ParamSpec, TypeVar

from ewallet_client import RejectedError, WalletClient

SECRET = b"example"
"""Load 32 random bytes from your secret store instead. With another secret, a repeat pays again."""
TIMEOUTS_MAX = 3
"""Attempts that one call may lose to `coordination_timed_out`. Each takes ten seconds or more."""

P = ParamSpec("P")
T = TypeVar("T")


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


def repeat_after_timeout(pay: Callable[P, T]) -> Callable[P, T]:
    """Decorate a function that uses `current_attempt`, so that a timeout starts the next one."""

    @wraps(pay)
    def repeating(*args: P.args, **kwargs: P.kwargs) -> T:
        for _ in range(TIMEOUTS_MAX - 1):
            try:
                return pay(*args, **kwargs)
            except RejectedError as error:
                if error.code != "coordination_timed_out":
                    raise
        return pay(*args, **kwargs)

    return repeating


def pay_or_decline(pay: Callable[[str], T], first_id: str) -> T:
    """Call `pay` with a transaction id, and with the next one only after a timeout."""
    later_ids = (derive_id("retry", first_id, attempt) for attempt in count(2))
    ids = chain([first_id], later_ids)
    pay_with_next_id = repeat_after_timeout(lambda: pay(next(ids)))
    return pay_with_next_id()


def find_record(wallet: WalletClient, payer: str, transaction_id: str) -> Any:
    """Return the record of a transfer or transaction, or None if there is none."""
    try:
        return wallet.recorded_transfer(payer, transaction_id)
    except RejectedError as error:
        if error.code != "transfer_not_found":
            raise
        return None
