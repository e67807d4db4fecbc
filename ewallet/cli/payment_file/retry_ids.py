"""The ids under which a file's rejected lines are tried again. Pure.

The derivation must never change: a file that is written again would then pay again.
"""

import re
from hashlib import sha256
from typing import Final

from contracts.rejections import KEY_NOT_CONSUMED, Rejection

CONSUMING_CODES: Final = frozenset(
    reason.name.lower() for reason in Rejection if reason not in KEY_NOT_CONSUMED
)
"""The error codes which show that an id has paid nothing, and never will."""

RETRY_ID: Final = re.compile(r"retry-[0-9a-f]{32}")
"""The form of the ids that `retry_id` returns."""

_ATTEMPTS_MAX: Final = 10_000
"""Ends the search for an id that is not in its chain."""


def retry_id(payer_id: str, rejected_id: str) -> str:
    """Return the id that follows a rejected one. Its 128-bit hash avoids the user's own ids.

    >>> retry_id("shop", "salary-2")
    'retry-151f2cc3efb7519d2abd5e04e2c1edb0'
    """
    key = f"ewallet retry {payer_id} {rejected_id}"  # no id contains a space
    return f"retry-{sha256(key.encode()).hexdigest()[:32]}"


def earlier_ids(payer_id: str, first_id: str, transaction_id: str) -> list[str] | None:
    """Return the ids from `first_id` up to `transaction_id`, or None if they don't lead to it.

    >>> earlier_ids("shop", "salary-2", retry_id("shop", "salary-2"))
    ['salary-2']
    """
    ids = [first_id]
    while len(ids) < _ATTEMPTS_MAX:
        following = retry_id(payer_id, ids[-1])
        if following == transaction_id:
            return ids
        ids.append(following)
    return None
