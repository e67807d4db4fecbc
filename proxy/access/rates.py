"""Per-caller rate limits, so that one caller can't starve the others. No I/O.

Callers are identified by name. None stands for all clients of a wallet without authentication.
"""

from typing import Final

BURST_S: Final = 5
"""Bucket capacity: an idle caller may burst this many seconds' worth of requests."""

_EVICT_AT: Final = 1_000
"""The number of buckets from which full ones are dropped. A missing bucket counts as full."""


class RateLimiter:
    """One token bucket per caller, refilled at `per_s` requests per second.

    A bucket is stored as a single number: the time at which it will be full again.
    """

    def __init__(self, per_s: int) -> None:
        self._per_s = per_s
        self._full_at: dict[str | None, float] = {}
        self._evict_at = _EVICT_AT

    def remaining(self, caller: str | None, now_s: float) -> int:
        """Return how many requests a caller may send now."""
        return max(0, int(self._tokens(caller, now_s)))

    def wait_s(self, caller: str | None, now_s: float) -> float:
        """Return the seconds until a caller may send a request, or 0 if it may now."""
        return max(0, (1 - self._tokens(caller, now_s)) / self._per_s)

    def charge(self, caller: str | None, now_s: float, count: int) -> None:
        """Take tokens from a caller's bucket. The bucket may go into debt, lengthening the wait."""
        full_at_s = max(self._full_at.get(caller, now_s), now_s)
        self._full_at[caller] = full_at_s + count / self._per_s
        if len(self._full_at) >= self._evict_at:
            self._evict_full(now_s)

    def _tokens(self, caller: str | None, now_s: float) -> float:
        missing_s = max(0, self._full_at.get(caller, now_s) - now_s)
        return (BURST_S - missing_s) * self._per_s + 0.5  # the half token absorbs rounding errors

    def _evict_full(self, now_s: float) -> None:
        self._full_at = {name: at for name, at in self._full_at.items() if at > now_s}
        self._evict_at = 2 * len(self._full_at) + _EVICT_AT
