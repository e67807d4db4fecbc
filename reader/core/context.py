"""The context in which the projection applies an event."""

from collections.abc import Callable
from typing import Any

from msgspec import Struct

from contracts.messages.changes import Change
from contracts.messages.results import Result


class Context(Struct, frozen=True, gc=False):
    """What the events of one source in a frame share, and where their output goes."""

    at_ms: int
    sender_id: str
    results: dict[str, list[Result]]
    """The frame's results so far, by proxy."""
    changes: list[Change] | None
    """The frame's changes so far; None if nobody wants them."""


Applier = Callable[[Any, int, int, Context], Result | None]
"""(event, sequence, request number, context) → the result for the event's sender, if any."""
