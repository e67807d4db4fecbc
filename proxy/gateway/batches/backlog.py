"""Tells a batch frame that waits behind others from one that was lost. No I/O.

Suppose that a starved writer needs 4 s for each frame. Every frame is then overdue, and its resend
costs the writer as much again, because duplicates are journaled too. The queue grows until no
result arrives while its request is still held: a *congestion collapse*.

But a partition's results arrive in the order of its frames. So while results of earlier frames keep
arriving, a frame is still queued, and is not resent. TCP likewise restarts its timer at each new
acknowledgement (RFC 6298, 5.3). Results count even if their requests have ended.
"""

from collections import defaultdict
from collections.abc import Callable
from itertools import takewhile
from typing import Final

from contracts.limits import COMMAND_AGE_MS_MAX, WAIT_MS_DEFAULT

_AGE_S_MAX: Final = COMMAND_AGE_MS_MAX / 1_000
_SILENCE_S_MAX: Final = WAIT_MS_DEFAULT / 1_000
"""After this long without a result, no frame counts as queued, however slow the partition was."""
_DECAY: Final = 0.5
"""Each result shortens the expected time per frame to no less than this fraction."""


class _Queue:
    """One partition's frames without a result, and the pace of its results."""

    def __init__(self) -> None:
        self.sent_s: dict[int, float] = {}
        """When each frame was sent, by its first number. Oldest first."""
        self.last_result_s = 0.0
        self.frame_s = 0.0
        """A decaying maximum of the time that a frame took once it was first in its queue."""

    def drop_while(self, is_gone: Callable[[int], bool]) -> None:
        """Drop the oldest frames for as long as `is_gone` holds for their first numbers."""
        for first_number in list(takewhile(is_gone, self.sent_s)):
            del self.sent_s[first_number]


class Backlog:
    """The batch frames of one proxy that have no result yet, each known by its first number."""

    def __init__(self) -> None:
        self._queues = defaultdict[int, _Queue](_Queue)

    def note_sent(self, partition: int, first_number: int, now_s: float) -> None:
        """Put a frame at the end of its partition's queue, and drop those past their deadline."""
        queue = self._queues[partition]
        queue.drop_while(lambda number: now_s - queue.sent_s[number] > _AGE_S_MAX)
        queue.sent_s[first_number] = now_s

    def note_result(self, first_number: int, now_s: float) -> None:
        """Take a frame out of its queue, and also the earlier ones, which must have been lost."""
        queue = self._queue_of(first_number)
        if queue is None:
            return
        queue.drop_while(lambda number: number != first_number)
        sent_s = queue.sent_s.pop(first_number)

        took_s = now_s - max(sent_s, queue.last_result_s)
        queue.frame_s = max(took_s, _DECAY * queue.frame_s)
        queue.last_result_s = now_s

    def queued_until_s(self, first_number: int) -> float:
        """Return until when a frame counts as queued, unless another result extends that time.

        Return 0 for a frame that has a result, or was overtaken.
        """
        queue = self._queue_of(first_number)
        if queue is None:
            return 0.0
        return queue.last_result_s + min(2 * queue.frame_s, _SILENCE_S_MAX)

    def _queue_of(self, first_number: int) -> _Queue | None:
        return next((each for each in self._queues.values() if first_number in each.sent_s), None)
