"""Bounds the memory of the batches in a proxy process.

Slots limit the number of batches, but batches of the same size differ widely. An Arrow batch of
100,000 transfers usually takes 40 MiB. If each has a long memo with an emoji, it takes 150 MiB,
because Python then stores four bytes for each character. So a batch reserves the worst case before
it is parsed, and afterwards gives back what it doesn't need.

A batch reserves memory only once its body has arrived, so a slow sender can't keep any.
"""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

from aiohttp import web

from proxy.access.batch_slots import BUSY, WAIT_S_MAX
from proxy.gateway.batches.delivery import WeightedSemaphore
from proxy.http.bodies import declared_length
from proxy.problems import OVERLOADED, Problem
from proxy.requests.arrow_limits import ArrowLimits
from proxy.requests.columns import Strings

JSON_BYTES_MAX: Final = 24 * 2**20
"""The memory of the largest JSON batch, of transfers or accounts."""
_JSON_ITEM_BYTES: Final = 512
"""A valid item's command or columns, without its text."""
_JSON_REJECTION_BYTES: Final = 2_048
"""The outcome of an invalid item, with its errors."""

_ARROW_BYTES_MAX: Final = 160 * 2**20
"""The memory of the largest Arrow batch that the default limits admit."""
_ARROW_ROW_BYTES: Final = 320
"""Three ids of the greatest length, and the numbers that the gateway keeps for a transfer."""

_ARROW_GROWTH_MAX: Final = 128
"""A parsed Arrow batch takes less than so many times the size of its body. Each row has at least
the 8 bytes of its amount, and dictionaries decode to at most ARROW_EXPANSION_MAX times the body."""

_CHARACTER_BYTES_MAX: Final = 5
"""A character takes up to four bytes in a string, and one more in the string's cached UTF-8."""

_READ_AHEAD_BYTES: Final = 256 * 1_024
"""About as much of a body as a connection reads before a handler asks for it."""


class WaitingBody:
    """What has been read ahead of a batch that waits for a slot, as part of a backlog.

    Any number of callers may wait, so the slots don't limit this memory.
    """

    def __init__(self, request: web.BaseRequest) -> None:
        self._request = request
        length = declared_length(request.headers) or _READ_AHEAD_BYTES  # it may be chunked
        self.size_bytes: Final = min(length, _READ_AHEAD_BYTES)

    def abort(self) -> None:
        """Close the connection, and end the request's wait."""
        if self._request.transport is not None:
            self._request.transport.abort()
        self._request.task.cancel()


def json_bytes(body_bytes: int, valid_count: int, rejected_count: int) -> int:
    """Estimate the memory of a parsed JSON batch."""
    text_bytes = _CHARACTER_BYTES_MAX * body_bytes
    return text_bytes + _JSON_ITEM_BYTES * valid_count + _JSON_REJECTION_BYTES * rejected_count


def arrow_bytes(body_bytes: int, row_count: int, memos: Strings | None) -> int:
    """Estimate the memory of a parsed Arrow batch, whose columns still point into its body."""
    memo_bytes = 0 if memos is None else sum(map(str.__sizeof__, memos.tolist()))
    with_cached_utf8 = memo_bytes * 5 // 4
    return body_bytes + _ARROW_ROW_BYTES * row_count + with_cached_utf8


def arrow_bytes_max(body_bytes: int, limits: ArrowLimits) -> int:
    """Return the most memory that an Arrow batch with such a body can take once it is parsed."""
    return min(_ARROW_GROWTH_MAX * body_bytes, int(limits.scale * _ARROW_BYTES_MAX))


class MemoryReservation:
    """The memory that one batch has reserved."""

    def __init__(self, budgets: Sequence[WeightedSemaphore]) -> None:
        self._reserved = dict.fromkeys(budgets, 0)
        """Bytes, by the budgets that the batch counts against."""

    async def acquire(self, size_bytes: int) -> None:
        """Reserve memory, in order of arrival. Raise Problem if it doesn't become free in time."""
        try:
            async with asyncio.timeout(WAIT_S_MAX):
                for budget in self._reserved:
                    await budget.acquire(size_bytes)
                    self._reserved[budget] += size_bytes
        except TimeoutError:
            raise Problem(OVERLOADED, BUSY) from None

    def shrink_to(self, size_bytes: int) -> None:
        """Give back what is reserved beyond `size_bytes`."""
        for budget, reserved_bytes in self._reserved.items():
            if reserved_bytes > size_bytes:
                budget.release(reserved_bytes - size_bytes)
                self._reserved[budget] = size_bytes


class BatchMemory:
    """The budget of a process, which fits two of the largest Arrow batches.

    Customers get only half of it, so that they always leave room for a backend's batch.
    """

    def __init__(self, limits: ArrowLimits) -> None:
        largest_bytes = arrow_bytes_max(limits.bytes_max, limits)
        self._for_customers = WeightedSemaphore(largest_bytes)
        self._all = WeightedSemaphore(2 * largest_bytes)

    @contextmanager
    def reservation(self, *, is_customer: bool) -> Iterator[MemoryReservation]:
        """Yield an empty reservation, and give back all of it at the end of the block."""
        reservation = MemoryReservation(
            [self._for_customers, self._all] if is_customer else [self._all]
        )
        try:
            yield reservation
        finally:
            reservation.shrink_to(0)
