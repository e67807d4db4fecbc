"""Make sure that the answer for a past moment never changes.

A writer dates each event with its present time. So once a journal holds an event later than a
moment, no event can be added at or before that moment. The command `CloseTimestamp` makes such an event.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from contracts.messages.commands import CloseTimestamp
from contracts.messages.results import Result
from proxy.problems import UNAVAILABLE, Problem

_AHEAD_MS_MAX: Final = 1_000
"""If a moment is this little ahead of the writer's clock, the proxy waits. The client's clock may
be a bit fast."""


class ClosedTimestamps:
    """Sends the commands that close the past: one at a time for each partition."""

    def __init__(self, send: Callable[[CloseTimestamp], asyncio.Future[Result | None]]) -> None:
        """`send` sends a command, and returns its future result; None if none comes in time."""
        self._send = send
        self._sent: dict[int, asyncio.Future[Result | None]] = {}
        """The future result of each partition's last command."""

    async def close(self, partition: int, account_id: str, at_ms: int) -> int:
        """Return the sequence of an event later than a moment, Unix ms. Raise Problem.

        If the moment is far in the future, return the sequence of the newest event. Also return it
        if the journal's time stands still, which happens after a clock was an hour ahead.
        """
        closed = await self._ask(partition, account_id)
        if closed.at_ms > at_ms:
            return closed.sequence
        # That command may have been sent before this query. The next one was not.
        newest_ms = -1
        while True:
            closed = await self._ask(partition, account_id)
            ahead_ms = at_ms - closed.at_ms
            if closed.at_ms == newest_ms or not 0 <= ahead_ms <= _AHEAD_MS_MAX:
                return closed.sequence
            newest_ms = closed.at_ms
            await asyncio.sleep((ahead_ms + 1) / 1_000)  # noqa: TID251  # the moment must pass

    async def _ask(self, partition: int, account_id: str) -> Result:
        """Return the result of the command that is under way, or of a new one."""
        sent = self._sent.get(partition)
        if sent is None or sent.done():
            sent = self._sent[partition] = self._send(CloseTimestamp(account_id))
        result = await asyncio.shield(sent)
        if result is None:
            raise Problem(
                UNAVAILABLE,
                "The writer of the account's partition does not answer, so the past may still"
                " change. Retry in a few seconds.",
            )
        return result
