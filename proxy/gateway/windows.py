"""Flow control for pages: each caller has a window of response bytes in each partition.

Responses and results reach a proxy through one connection, in order. A caller that could request
any number of pages at once would delay all results, until NATS drops the proxy as a slow consumer.
So a query first reserves the size of its largest possible response.

A query waits only for other queries in its own window, so neither a dead partition nor another
caller can block it.
"""

import asyncio
from collections import deque
from typing import Final, NamedTuple

from msgspec import Struct

from contracts.limits import (
    ACCOUNT_CHANGE_BYTES_MAX,
    ENTRY_BYTES_MAX,
    OUTCOME_BYTES_MAX,
    PAGE_ENTRIES_MAX,
    PAYMENT_BYTES_MAX,
    RESPONSE_BYTES_MAX,
)
from contracts.messages.feed import FeedQuery
from contracts.messages.queries import (
    AccountLookupQuery,
    AccountSearchQuery,
    AccountsQuery,
    ChangesQuery,
    EntriesQuery,
    HoldsQuery,
    LinearizableUnfinishedQuery,
    Query,
    RejectionsQuery,
    SettingsQuery,
    StatementQuery,
    TransferLookupQuery,
    TransfersQuery,
    UnfinishedQuery,
)

WINDOW_BYTES: Final = 4 * 1_024 * 1_024
"""Enough for 5 pages of 500 entries, or 58 of the default size."""

CONGESTED_BYTES: Final = 3 * WINDOW_BYTES
"""While all windows together hold this much, each shrinks to `_CONGESTED_WINDOW_BYTES`."""
_CONGESTED_WINDOW_BYTES: Final = WINDOW_BYTES // 8

_ITEM_BYTES_MAX: Final[dict[type, int]] = {
    AccountLookupQuery: ENTRY_BYTES_MAX,
    AccountSearchQuery: ENTRY_BYTES_MAX,
    AccountsQuery: ENTRY_BYTES_MAX,
    EntriesQuery: ENTRY_BYTES_MAX,
    HoldsQuery: ENTRY_BYTES_MAX,
    LinearizableUnfinishedQuery: ENTRY_BYTES_MAX,
    RejectionsQuery: ENTRY_BYTES_MAX,
    SettingsQuery: ACCOUNT_CHANGE_BYTES_MAX,
    StatementQuery: ENTRY_BYTES_MAX,
    UnfinishedQuery: ENTRY_BYTES_MAX,
    TransferLookupQuery: OUTCOME_BYTES_MAX,
    FeedQuery: PAYMENT_BYTES_MAX,
    TransfersQuery: PAYMENT_BYTES_MAX,
}
"""The size of the largest item in each kind of page. The queries that a batch makes are not listed,
because the quota of batches limits them.
"""


def page_bytes_max(query: Query) -> int:
    """Return what a query must reserve: 0 unless its response can be larger than one payment."""
    if type(query) is ChangesQuery:
        is_replay = any(gap.after_sequence is not None for gap in query.gaps)
        return RESPONSE_BYTES_MAX if is_replay else 0
    item_bytes = _ITEM_BYTES_MAX.get(type(query))
    if item_bytes is None:
        return 0
    item_count = getattr(query, "limit", PAGE_ENTRIES_MAX)
    page_bytes = item_bytes * item_count
    if page_bytes <= PAYMENT_BYTES_MAX:
        return 0
    return min(page_bytes, RESPONSE_BYTES_MAX)


WindowKey = tuple[str | None, int | None]
"""A caller and a partition. The partition is None for listings that merge all partitions."""


class _Waiter(NamedTuple):
    size: int
    admitted: asyncio.Future[None]


class _Window(Struct):
    waiters: deque[_Waiter]
    used_bytes: int = 0


class Windows:
    """The windows of one proxy process. Each is a weighted FIFO semaphore."""

    def __init__(self) -> None:
        self._windows: dict[WindowKey, _Window] = {}
        """The windows in which bytes are reserved."""
        self._used_bytes = 0
        """The bytes that are reserved in all windows together."""

    async def acquire(self, key: WindowKey, size: int, deadline_s: float) -> None:
        """Reserve bytes. Raise TimeoutError at `deadline_s`, a time of the event loop's clock."""
        window = self._windows.get(key)
        if window is None:
            window = _Window(deque())
            self._windows[key] = window
        if not window.waiters and self._fits(window, size):
            self._add(window, size)
            return
        waiter = _Waiter(size, asyncio.get_running_loop().create_future())
        window.waiters.append(waiter)
        try:
            async with asyncio.timeout_at(deadline_s):
                await waiter.admitted
        except TimeoutError, asyncio.CancelledError:
            # If the waiter was admitted just as its wait ended, it holds bytes that it won't use.
            if not waiter.admitted.cancelled():
                self.release(key, size)
            raise

    def release(self, key: WindowKey, size: int) -> None:
        """Return reserved bytes, and admit the waiters that now fit."""
        window = self._windows[key]
        self._add(window, -size)
        while window.waiters:
            waiter = window.waiters[0]
            # A waiter is done if it was cancelled, or admitted by a release that then failed.
            if not waiter.admitted.done():
                if not self._fits(window, waiter.size):
                    break
                self._add(window, waiter.size)
                waiter.admitted.set_result(None)
            window.waiters.popleft()
        if not window.used_bytes:
            del self._windows[key]

    def _fits(self, window: _Window, size: int) -> bool:
        """Return whether a window has room for `size` bytes. An empty window admits any size."""
        if not window.used_bytes:
            return True
        is_congested = self._used_bytes >= CONGESTED_BYTES
        limit = _CONGESTED_WINDOW_BYTES if is_congested else WINDOW_BYTES
        return window.used_bytes + size <= limit

    def _add(self, window: _Window, size: int) -> None:
        window.used_bytes += size
        self._used_bytes += size
