"""Tells a batch frame that waits behind others from one that was lost. No I/O.

Suppose that a starved writer needs 4 s for each frame. Every frame is then overdue, and its resend
costs the writer as much again, because duplicates are journaled too. The queue grows until no
result arrives while its request is still held: a *congestion collapse*.

But a partition's results arrive in the order of its frames. So while results of earlier frames keep
arriving, a frame is still queued, and is not resent. TCP likewise restarts its timer at each new
acknowledgement (RFC 6298, 5.3). Results count even if their requests have ended.
"""

from collections import defaultdict
from typing import Final, NamedTuple

from contracts.limits import COMMAND_AGE_MS_MAX, WAIT_MS_DEFAULT

_SILENCE_S_MAX: Final = WAIT_MS_DEFAULT / 1_000
"""After this long without a result, no frame counts as queued, however slow the partition was."""
_DECAY: Final = 0.5
"""Each result shortens the expected time per frame to no less than this fraction."""


class _Sent(NamedTuple):
    partition: int
    at_s: float


class _Queue:
    """One partition's frames without a result, and the pace of its results."""

    def __init__(self) -> None:
        self.first_numbers: list[int] = []
        """Oldest first."""
        self.last_result_s = 0.0
        self.frame_s = 0.0
        """A decaying maximum of the time that a frame took once it was first in its queue."""


class Backlog:
    """The batch frames of one proxy that have no result yet, each known by its first number."""

    def __init__(self) -> None:
        self._sent: dict[int, _Sent] = {}
        self._queues = defaultdict[int, _Queue](_Queue)

    def note_sent(self, partition: int, first_number: int, now_s: float) -> None:
        """Put a frame at the end of its partition's queue, and drop those past their deadline."""
        numbers = self._queues[partition].first_numbers
        while numbers and now_s - self._sent[numbers[0]].at_s > COMMAND_AGE_MS_MAX / 1_000:
            del self._sent[numbers.pop(0)]
        self._sent[first_number] = _Sent(partition, now_s)
        # Last, because later requests look up every queued number, even if this request fails.
        numbers.append(first_number)

    def note_result(self, first_number: int, now_s: float) -> None:
        """Take a frame out of its queue, and also the earlier ones, which must have been lost."""
        sent = self._sent.get(first_number)
        if sent is None:
            return
        queue = self._queues[sent.partition]
        count = queue.first_numbers.index(first_number) + 1
        for number in queue.first_numbers[:count]:
            del self._sent[number]
        del queue.first_numbers[:count]

        took_s = now_s - max(sent.at_s, queue.last_result_s)
        queue.frame_s = max(took_s, _DECAY * queue.frame_s)
        queue.last_result_s = now_s

    def queued_until_s(self, first_number: int) -> float:
        """Return until when a frame counts as queued, unless another result extends that time.

        Return 0 for a frame that has a result, or was overtaken.
        """
        sent = self._sent.get(first_number)
        if sent is None:
            return 0.0
        queue = self._queues[sent.partition]
        return queue.last_result_s + min(2 * queue.frame_s, _SILENCE_S_MAX)
