"""Bounds the memory of the responses that clients have not read yet, in a whole proxy process."""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

BACKLOG_BYTES_MAX: Final = 64 * 1_024 * 1_024
"""About a hundred of the largest pages. A response takes twice its size while it is sent."""


class SendBacklog:
    """The large responses that are being sent.

    Beyond the limit, the caller with the most bytes loses the connection that has waited longest.
    """

    def __init__(self, bytes_max: int = BACKLOG_BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._sizes = defaultdict[str | None, dict[asyncio.Transport, int]](dict)
        """By caller, the bytes of each connection, oldest first."""
        self._caller_bytes = Counter[str | None]()
        self._total_bytes = 0

    @contextmanager
    def sending(
        self, caller: str | None, transport: asyncio.Transport, size: int
    ) -> Iterator[None]:
        """Count `size` bytes while they are being sent. Abort other connections to make room."""
        while self._sizes and self._total_bytes + size > self._bytes_max:
            [(heaviest, _)] = self._caller_bytes.most_common(1)
            oldest = next(iter(self._sizes[heaviest]))
            self._remove(heaviest, oldest)
            oldest.abort()
        self._sizes[caller][transport] = size
        self._caller_bytes[caller] += size
        self._total_bytes += size
        try:
            yield
        finally:
            if transport in self._sizes.get(caller, ()):
                self._remove(caller, transport)

    def _remove(self, caller: str | None, transport: asyncio.Transport) -> None:
        size = self._sizes[caller].pop(transport)
        self._caller_bytes[caller] -= size
        self._total_bytes -= size
        if not self._sizes[caller]:
            del self._sizes[caller]
            del self._caller_bytes[caller]
