"""Limits how much of a process one caller may use, so that a flood leaves room for others. Pure.

Callers are known by name. None stands for all clients of a wallet without authentication.
"""

from typing import Final

BURST_S: Final = 5
"""A caller that was quiet may send the requests of this time at once."""

_FORGET_AT: Final = 1_000


class Rate:
    """A token bucket for each caller, which refills with `per_s` requests a second.

    A bucket is one number: the time at which it will be full again.
    """

    def __init__(self, per_s: int) -> None:
        self._per_s = per_s
        self._full_at: dict[str | None, float] = {}
        self._forget_at = _FORGET_AT

    def remaining(self, caller: str | None, now_s: float) -> int:
        """Return how many requests a caller may send now."""
        return max(0, int(self._tokens(caller, now_s)))

    def wait_s(self, caller: str | None, now_s: float) -> float:
        """Return the time until a caller may send a request; 0 if it may now."""
        return max(0, (1 - self._tokens(caller, now_s)) / self._per_s)

    def charge(self, caller: str | None, now_s: float, count: int) -> None:
        """Take tokens from a caller's bucket. It may go into debt, and then waits longer."""
        self._full_at[caller] = max(self._full_at.get(caller, now_s), now_s) + count / self._per_s
        if len(self._full_at) >= self._forget_at:
            self._forget_full(now_s)

    def _tokens(self, caller: str | None, now_s: float) -> float:
        missing_s = max(0, self._full_at.get(caller, now_s) - now_s)
        return (BURST_S - missing_s) * self._per_s + 0.5  # half a token more, against rounding

    def _forget_full(self, now_s: float) -> None:
        self._full_at = {name: at for name, at in self._full_at.items() if at > now_s}
        self._forget_at = 2 * len(self._full_at) + _FORGET_AT


class Shares:
    """Counts what each caller holds of something limited. One caller may hold `most` of it."""

    def __init__(self, most: int) -> None:
        self.most: Final = most
        self._held: dict[str, int] = {}

    def acquire(self, caller: str | None) -> bool:
        """Count one more for a caller, or return False if it has its share."""
        if caller is None:
            return True
        held = self._held.get(caller, 0)
        if held >= self.most:
            return False
        self._held[caller] = held + 1
        return True

    def release(self, caller: str | None) -> None:
        """Count one less."""
        if caller is None:
            return
        if self._held[caller] == 1:
            del self._held[caller]
        else:
            self._held[caller] -= 1
