"""Limits on the connections and the requests of each caller.

A connection belongs to the caller that sent the last valid request on it. A connection has at most
one request under way. So a limit on a caller's connections also limits its held requests.

A connection without a valid request belongs to no caller. When the server is full, it closes the
oldest of these to make room for a new one.
"""

import asyncio
import time
from typing import Final, Protocol

from contracts.limits import HELD_REQUESTS_MAX
from proxy.problems import TOO_MANY_REQUESTS, Problem
from runtime.quotas import BURST_S, Rate, Shares

CALLER_CONNECTIONS_MAX: Final = HELD_REQUESTS_MAX // 2

_TOO_MANY_CONNECTIONS: Final = (
    f"You have {CALLER_CONNECTIONS_MAX:,} connections to this server, which is the limit for one"
    " caller. Nothing was done. Close some, or send several requests on each connection."
)


class Connection(Protocol):
    """The state of an HTTP connection that these limits read and update."""

    transport: asyncio.Transport | None
    caller: str | None
    is_new: bool
    rate_lines: bytes


class Callers:
    """The callers of one process. Each may send `per_s` requests a second; 0 is no limit."""

    def __init__(self, per_s: int) -> None:
        self._rate = Rate(per_s) if per_s else None
        self._shares = Shares(CALLER_CONNECTIONS_MAX)
        self._newcomers: dict[Connection, None] = {}
        """Connections without a valid request, in the order in which they came."""
        policy = f'RateLimit-Policy: "caller";q={per_s * BURST_S};w={BURST_S}\r\n'
        self._rate_lines = policy.encode() + b'RateLimit: "caller";r=%d;t=1\r\n'

    def add(self, connection: Connection) -> None:
        """Remember a connection without a valid request."""
        self._newcomers[connection] = None

    def remove(self, connection: Connection) -> None:
        """Forget a closed connection."""
        if connection.is_new:
            self._newcomers.pop(connection, None)
        else:
            self._shares.release(connection.caller)

    def make_room(self) -> bool:
        """Close the newcomer that has waited longest. Return False if there is none."""
        oldest = next(iter(self._newcomers), None)
        if oldest is None:
            return False
        del self._newcomers[oldest]
        if oldest.transport is not None:
            oldest.transport.abort()
        return True

    def let_in(self, connection: Connection, caller: str | None) -> None:
        """Count a request of a caller. Raise Problem if it has too many."""
        is_other = connection.is_new or connection.caller != caller
        if is_other and not self._hand_over(connection, caller):
            raise Problem(TOO_MANY_REQUESTS, _TOO_MANY_CONNECTIONS)
        if self._rate is not None:
            left = self._rate.acquire(caller, time.monotonic())
            connection.rate_lines = self._rate_lines % (left or 0)
            if left is None:
                raise Problem(TOO_MANY_REQUESTS)

    def charge(self, caller: str | None, count: int) -> None:
        """Count further requests of a caller. Raise Problem if it has none left."""
        if self._rate is not None and count > 0:
            left = self._rate.acquire(caller, time.monotonic(), count)
            if left is None:
                raise Problem(TOO_MANY_REQUESTS)

    def _hand_over(self, connection: Connection, caller: str | None) -> bool:
        """Give a connection to a caller. Return False if the caller has its share."""
        if connection.transport is None:  # the client left while its key was checked
            return True
        self.remove(connection)
        connection.caller, connection.is_new = caller, not self._shares.acquire(caller)
        if connection.is_new:
            self.add(connection)
        return not connection.is_new
