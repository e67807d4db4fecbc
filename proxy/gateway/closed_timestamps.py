"""Closed timestamps (as in CockroachDB): make point-in-time reads repeatable.

A writer stamps each event with its current time. Once a journal holds an event later than a
timestamp, no event can be added at or before that timestamp. The `CloseTimestamp` command produces
such an event.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from contracts.messages.commands import CloseTimestamp
from contracts.messages.results import Result
from proxy.problems import UNAVAILABLE, Problem

_AHEAD_MS_MAX: Final = 1_000
"""The proxy waits for a timestamp that is at most this far ahead of the writer's clock, to tolerate
clock skew on the client.
"""


class ClosedTimestamps:
    """Sends `CloseTimestamp` commands, at most one at a time per partition."""

    def __init__(self, send: Callable[[CloseTimestamp], asyncio.Future[Result | None]]) -> None:
        """`send` sends a command and returns a future of its result, which is None on timeout."""
        self._send = send
        self._sent: dict[int, asyncio.Future[Result | None]] = {}
        """The future result of each partition's latest command."""
        self._earliest_ms: dict[int, int] = {}
        """The timestamp that each partition's next command must reach."""

    async def close(self, partition: int, account_id: str, at_ms: int) -> int:
        """Return the sequence of an event later than `at_ms` (Unix ms).

        Return the sequence of the newest event instead if `at_ms` is far in the future. Raise
        Problem if the writer does not respond.
        """
        closed = await self._request_close(partition, account_id)
        if closed.at_ms <= at_ms:  # that command may predate this query; the next one cannot
            closed = await self._request_close(partition, account_id)
        if not 0 <= at_ms - closed.at_ms <= _AHEAD_MS_MAX:
            return closed.sequence
        return await self.advance(partition, account_id, at_ms, closed.at_ms)

    async def advance(self, partition: int, account_id: str, at_ms: int, reached_ms: int) -> int:
        """Advance a partition's clock past `at_ms`, and return the sequence of the later event.

        `reached_ms` is a timestamp from any journal. The difference passes in real time first, so
        no number of queries can make the wallet's clock run fast. Raise Problem if the writer does
        not respond.
        """
        if at_ms >= reached_ms:
            await asyncio.sleep((at_ms + 1 - reached_ms) / 1_000)  # noqa: TID251  # see above
        self._earliest_ms[partition] = max(at_ms + 1, self._earliest_ms.get(partition, 0))
        while True:  # at most twice, if it joins an earlier command
            closed = await self._request_close(partition, account_id)
            if closed.at_ms > at_ms:
                return closed.sequence

    async def _request_close(self, partition: int, account_id: str) -> Result:
        """Return the result of the command in flight, or of a new one."""
        sent = self._sent.get(partition)
        if sent is None or sent.done():
            command = CloseTimestamp(account_id, self._earliest_ms.get(partition, 0))
            sent = self._sent[partition] = self._send(command)
        result = await asyncio.shield(sent)
        if result is None:
            raise Problem(
                UNAVAILABLE,
                "The writer of the account's partition is not responding, so the state at this"
                " time may still change. Retry in a few seconds.",
            )
        return result
