"""The retry policy: which responses are retried, how soon, and for how long."""

import asyncio
from http import HTTPStatus
from random import uniform
from typing import Final

BACKOFF_S_FIRST: Final = 0.1
BACKOFF_S_MAX: Final = 2.0

_RETRYABLE: Final = frozenset(
    {HTTPStatus.ACCEPTED, HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS}
)


def is_retryable(status: int) -> bool:
    """Return whether an HTTP status leaves the outcome of a write open."""
    return status in _RETRYABLE or status >= HTTPStatus.INTERNAL_SERVER_ERROR


class Backoff:
    """Exponential backoff with jitter, up to a deadline.

    The first `extensions` waits that a rate limit demands don't count towards the deadline.
    """

    def __init__(
        self, timeout_s: float, *, extensions: int = 0, first_delay_s: float = BACKOFF_S_FIRST
    ) -> None:
        self._extensions = extensions
        self._clock = asyncio.get_running_loop().time
        self._deadline_s = self._clock() + timeout_s
        self._delay_s = first_delay_s

    @property
    def remaining_s(self) -> float:
        """The time until the deadline, at least 0."""
        return max(0.0, self._deadline_s - self._clock())

    def rate_limited(self, retry_after_s: float | None) -> None:
        """Note a `429`, and postpone the deadline by its `Retry-After` if an extension is left."""
        if retry_after_s and self._extensions:
            self._extensions -= 1
            self._deadline_s += retry_after_s

    async def wait(self, retry_after_s: float | None = None) -> None:
        """Sleep until the next attempt: for `Retry-After` if the wallet sent one."""
        # Jitter prevents a thundering herd after a failover.
        delay_s = retry_after_s or uniform(0.5, 1.0) * self._delay_s  # noqa: S311 - not a secret
        self._delay_s = min(self._delay_s * 2, BACKOFF_S_MAX)
        await asyncio.sleep(min(delay_s, self.remaining_s))
