"""The context in which the projection applies an event, and the requests that await one."""

from collections.abc import Callable
from typing import Any, Final

from msgspec import Struct

from contracts.messages.changes import Change
from contracts.messages.frames import EventFrame
from contracts.messages.results import BatchResult, Result, duplicate_transfer

WAITING_REQUESTS_MAX: Final = 64
"""How many requests may await one outcome: the first, plus the most recent others. An evicted
request is resent by its proxy after a second.
"""


class Results(Struct, frozen=True, gc=False):
    """What one frame has to report to the proxies."""

    singles: dict[str, list[Result]] = {}
    """By proxy, in order."""
    batches: dict[tuple[str, int], BatchResult] = {}
    """By proxy and the batch's first request number."""


class ProjectionContext(Struct, frozen=True, gc=False):
    """What the events of one source in a frame share, and where their output goes."""

    at_ms: int
    sender_id: str
    results: Results
    """The frame's results so far."""
    changes: list[Change] | None
    """The frame's changes so far; None if nobody wants them."""
    is_batch: bool
    """Whether the events are those of a batch, whose outcomes are reported together."""
    frame: EventFrame

    def caller_name(self, sequence: int) -> str:
        """Return the client that caused one of the frame's events; empty if it names none."""
        frame = self.frame
        if not frame.callers:
            return ""
        position = frame.caller_indexes[sequence - frame.first_sequence]  # from 1; 0 for none
        return frame.callers[position - 1].name if position else ""


Applier = Callable[[Any, int, int, ProjectionContext], Result | None]
"""(event, sequence, request number, context) → the result for the event's sender, if any."""


def ignore(_event: object, _sequence: int, _number: int, _context: ProjectionContext) -> None:
    """Apply an event that changes nothing in a reader, and has no result."""


class WaitingRequests:
    """The requests that await one outcome. They are not persisted, because proxies resend them."""

    __slots__ = ("_requests",)

    def __init__(self) -> None:
        self._requests: list[tuple[str, int, bool]] = []
        """(proxy id, request number, whether it is a duplicate)"""

    def add(self, proxy_id: str, request_number: int, *, duplicate: bool) -> None:
        """Register another request."""
        self._requests.append((proxy_id, request_number, duplicate))
        if len(self._requests) > WAITING_REQUESTS_MAX:
            # Evict the second oldest. The oldest may be the original request, whose result is the
            # only one that is not marked as a duplicate.
            del self._requests[1]

    def resolve(
        self, sequence: int, original_result: Callable[[int], Result], results: Results
    ) -> None:
        """Report the outcome at `sequence` to every request.

        `original_result` makes the result of the original request, given its request number.
        """
        for proxy_id, request_number, is_duplicate in self._requests:
            if is_duplicate:
                result = duplicate_transfer(request_number, sequence)
            else:
                result = original_result(request_number)
            results.singles.setdefault(proxy_id, []).append(result)
