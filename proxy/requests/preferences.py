"""The `Prefer` header (RFC 7240): how long a client waits, and whether it wants timings."""

import re
from functools import lru_cache
from typing import Final

from msgspec import Struct

from contracts.limits import WAIT_MS_MAX

_WAIT: Final = re.compile(r'(?:^|[\s,;])wait\s*=\s*"?([0-9]{1,9})"?\s*(?:[,;]|$)', re.IGNORECASE)


class Preferences(Struct, frozen=True):
    """The preferences of a request."""

    wait_ms: int | None = None
    """How long to wait for the outcome; None if unspecified."""
    is_timed: bool = False
    """Whether the client requested the `Server-Timing` header."""


NO_PREFERENCES: Final = Preferences()


@lru_cache(64)  # a client sends the same header with every request
def parse_preferences(header: str) -> Preferences:
    """Parse a `Prefer` header, ignoring unknown and malformed preferences.

    `wait=n` waits up to n seconds, at most 60, and accepts a 202 after that. `server-timing` is
    this wallet's own extension.
    """
    wait = _WAIT.search(header)
    wait_ms = None if wait is None else min(int(wait[1]) * 1_000, WAIT_MS_MAX)
    return Preferences(wait_ms, is_timed="server-timing" in header.lower())
