"""Bounds what all connections of a proxy process keep in memory, in either direction."""

from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, Protocol

SEND_BYTES_MAX: Final = 64 * 1_024 * 1_024
"""About a hundred of the largest pages. A response takes twice its size while it is sent."""

RECEIVE_BYTES_MAX: Final = 32 * 1_024 * 1_024
"""A header takes up to three times its size once it is parsed."""


class Abortable(Protocol):
    """A connection, as far as a backlog needs it."""

    def abort(self) -> None:
        """Close the connection at once, and discard the bytes that wait on it."""


class Backlog:
    """The bytes that wait on connections.

    Beyond the limit, the caller with the most bytes loses the connection that has waited longest.
    """

    def __init__(self, bytes_max: int) -> None:
        self._bytes_max = bytes_max
        self._callers: dict[Abortable, str | None] = {}
        self._sizes = defaultdict[str | None, dict[Abortable, int]](dict)
        """By caller, the bytes of each connection, oldest first."""
        self._caller_bytes = Counter[str | None]()
        self._total_bytes = 0

    @contextmanager
    def counting(self, caller: str | None, connection: Abortable, size: int) -> Iterator[None]:
        """Count `size` bytes until the end of the block."""
        self.count(caller, connection, size)
        try:
            yield
        finally:
            self.release(connection)

    def count(self, caller: str | None, connection: Abortable, size: int) -> None:
        """Set a connection's bytes. Abort other connections to make room."""
        self.release(connection)
        while self._sizes and self._total_bytes + size > self._bytes_max:
            [(heaviest, _)] = self._caller_bytes.most_common(1)
            oldest = next(iter(self._sizes[heaviest]))
            self.release(oldest)
            oldest.abort()
        self._callers[connection] = caller
        self._sizes[caller][connection] = size
        self._caller_bytes[caller] += size
        self._total_bytes += size

    def release(self, connection: Abortable) -> None:
        """Forget a connection's bytes, if it has any."""
        if connection not in self._callers:
            return
        caller = self._callers[connection]
        size = self._sizes[caller].pop(connection)
        # `count` would loop for ever on a connection that is in `_sizes` but not in `_callers`.
        del self._callers[connection]
        self._caller_bytes[caller] -= size
        self._total_bytes -= size
        if not self._sizes[caller]:
            del self._sizes[caller]
            del self._caller_bytes[caller]
