"""The duration of each stage of a transfer, for the `Server-Timing` header.

This process takes four timestamps. Two more arrive with the result: when the broker stored the
event frame, and when the reader pushed the result. These come from other machines' clocks, so the
stages between them are reported only if all timestamps are in order.
"""

from collections.abc import Callable
from itertools import pairwise


class Timing:
    """The timestamps of one request, in Unix µs; 0 while unknown."""

    def __init__(self, now_us: Callable[[], int]) -> None:
        """Record that the request has been received."""
        self._now_us = now_us
        self._received_us = now_us()
        self._sent_us = self._result_us = self._journaled_us = self._pushed_us = 0

    def sent(self) -> None:
        """Record that the command was sent. Resends are ignored."""
        self._sent_us = self._sent_us or self._now_us()

    def result_received(self, journaled_us: int, pushed_us: int) -> None:
        """Record that the result has arrived, with the timestamps from its frame."""
        self._result_us = self._now_us()
        self._journaled_us, self._pushed_us = journaled_us, pushed_us

    def header(self) -> str:
        """Return the value of `Server-Timing`, with durations in milliseconds up to now."""
        now_us = self._now_us()
        shown = {
            "batch": self._sent_us - self._received_us,
            "wallet": self._result_us - self._sent_us,
        }
        timestamps = [self._sent_us, self._journaled_us, self._pushed_us, self._result_us]
        if self._journaled_us and timestamps == sorted(timestamps):
            names = ("journal", "project", "push")
            for name, (begin, end) in zip(names, pairwise(timestamps), strict=True):
                shown[name] = end - begin
        shown["respond"] = now_us - self._result_us
        shown["total"] = now_us - self._received_us
        return ", ".join(f"{name};dur={us / 1_000:.3f}" for name, us in shown.items())
