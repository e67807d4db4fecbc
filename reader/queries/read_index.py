"""Linearizable reads with Raft's ReadIndex (Ongaro, Consensus: Bridging Theory and Practice, 6.4).

A query waits until the reader has read the journal up to an end that NATS reported after the query
arrived. At most one request for the end is in flight, and all queries that arrived before it was
sent share it. A query never joins a request in flight, whose response may predate the query.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from typing import Final

from infra.broker.port import BrokerError
from infra.runtime.waits import Progress, yield_for_group_commit

_log = logging.getLogger(__name__)

_RETRY_S: Final = 0.1
"""Delay before a failed request for the journal's end is repeated."""


class ReadIndex:
    """The read barrier of one partition."""

    def __init__(self, journal_end: Callable[[], Awaitable[int]], position: Progress) -> None:
        """`journal_end` and the reader's `position` count stream sequences."""
        self._journal_end = journal_end
        self._position = position
        self._sent = 0
        """Number of the latest request."""
        self._responded = Progress(0)
        """Number of the latest request that succeeded."""
        self._end = 0
        self._waiting = 0
        self._is_wanted = asyncio.Event()

    async def catch_up(self) -> None:
        """Wait until the reader has applied all that is committed now. Callers apply a timeout."""
        self._waiting += 1
        self._is_wanted.set()
        try:
            await self._responded.reach(self._sent + 1)
        finally:
            self._waiting -= 1
        await self._position.reach(self._end)

    async def run(self) -> None:
        """Request the journal's end whenever queries wait for it, until cancelled."""
        while True:
            await self._is_wanted.wait()
            await yield_for_group_commit()
            self._is_wanted.clear()
            self._sent += 1
            if await self._request_end():
                self._responded.advance(self._sent)
                continue
            await asyncio.sleep(_RETRY_S)  # noqa: TID251  # poll: a quorum is not announced
            if self._waiting:
                self._is_wanted.set()

    async def _request_end(self) -> bool:
        """Update the journal's end, and return whether that succeeded."""
        applied = self._position.reached
        try:
            end = await self._journal_end()
        except BrokerError as error:
            _log.debug("The journal's end is unknown: %s", error)
            return False
        if end < applied:  # this server lags, so other readers may be further ahead still
            return False
        self._end = end
        return True
