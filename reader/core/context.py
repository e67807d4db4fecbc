"""The context in which the projection applies an event."""

from collections.abc import Callable
from typing import Any

from msgspec import Struct

from contracts.messages.changes import Change
from contracts.messages.results import BatchResult, Result


class Results(Struct, frozen=True, gc=False):
    """What one frame has to report to the proxies."""

    singles: dict[str, list[Result]] = {}
    """By proxy, in order."""
    batches: dict[tuple[str, int], BatchResult] = {}
    """By proxy and the batch's first request number."""


class Context(Struct, frozen=True, gc=False):
    """What the events of one source in a frame share, and where their output goes."""

    at_ms: int
    sender_id: str
    results: Results
    """The frame's results so far."""
    changes: list[Change] | None
    """The frame's changes so far; None if nobody wants them."""
    is_batch: bool
    """Whether the events are those of a batch, whose outcomes are reported together."""


Applier = Callable[[Any, int, int, Context], Result | None]
"""(event, sequence, request number, context) → the result for the event's sender, if any."""
