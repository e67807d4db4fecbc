"""The header `Prefer` (RFC 7240): how long a client waits, and whether it wants timings."""

import re
from functools import lru_cache
from typing import Final

from msgspec import Struct

from contracts.limits import WAIT_MS_MAX

_WAIT: Final = re.compile(r'(?:^|[\s,;])wait\s*=\s*"?([0-9]{1,9})"?\s*(?:[,;]|$)', re.IGNORECASE)


class Preferences(Struct, frozen=True):
    """The preferences of a request."""

    wait_ms: int | None = None
    """How long the client waits for the outcome; None if it did not say."""
    is_timed: bool = False
    """The client wants the header `Server-Timing`."""


@lru_cache(64)  # most requests have none
def parse_preferences(header: str) -> Preferences:
    """Read a `Prefer` header. Ignore unknown and malformed preferences.

    `wait=n` waits n seconds, at most 60, and then answers 202. `server-timing` is an extension of
    this wallet.
    """
    wait = _WAIT.search(header)
    wait_ms = None if wait is None else min(int(wait[1]) * 1_000, WAIT_MS_MAX)
    return Preferences(wait_ms, is_timed="server-timing" in header.lower())
