"""The duration of each stage of a transfer, for the header `Server-Timing`.

This process measures four moments. Two more come with the result: when the broker stored the event
frame, and when the reader pushed the result. They are from the clocks of other machines. So the
stages between them are shown only if all moments are in order.
"""

from collections.abc import Callable
from itertools import pairwise


class Timing:
    """The moments of one request, Unix µs; 0 while unknown."""

    def __init__(self, now_us: Callable[[], int]) -> None:
        """Note that the request has been read."""
        self._now_us = now_us
        self._received_us = now_us()
        self._sent_us = self._answered_us = self._journaled_us = self._pushed_us = 0

    def sent(self) -> None:
        """Note that the command is sent. If it is sent again, the first time counts."""
        self._sent_us = self._sent_us or self._now_us()

    def answered(self, journaled_us: int, pushed_us: int) -> None:
        """Note that the result has arrived, with the moments in its frame."""
        self._answered_us = self._now_us()
        self._journaled_us, self._pushed_us = journaled_us, pushed_us

    def header(self) -> str:
        """Return the value of `Server-Timing`, with durations in milliseconds up to now."""
        now_us = self._now_us()
        shown = {
            "batch": self._sent_us - self._received_us,
            "wallet": self._answered_us - self._sent_us,
        }
        moments = [self._sent_us, self._journaled_us, self._pushed_us, self._answered_us]
        if self._journaled_us and moments == sorted(moments):
            names = ("journal", "project", "push")
            for name, (begin, end) in zip(names, pairwise(moments), strict=True):
                shown[name] = end - begin
        shown["answer"] = now_us - self._answered_us
        shown["total"] = now_us - self._received_us
        return ", ".join(f"{name};dur={us / 1_000:.3f}" for name, us in shown.items())
