"""An event frame under construction.

A frame doesn't name the sender of each event separately. If three events come from requests 7, 8
and 9 of one proxy, the frame has a single `Source` for them: the proxy's id, the first number 7,
and the count 3. From that source, a reader works out where to push each result.
"""

from itertools import repeat

from msgspec import Struct

from contracts.chain import Tip
from contracts.messages.commands import Caller
from contracts.messages.events import Event
from contracts.messages.frames import NO_DEADLINE, Source
from writer.core.rules import Outgoing


class _Run(Struct):
    """A run of events that consecutive messages of one sender caused. It becomes a `Source`."""

    sender_id: str
    """Empty if the events have no sender, as when time caused them."""
    first_number: int
    count: int


class Draft:
    """Collects the events of a commit group, and the outgoing messages they cause."""

    def __init__(self, tip: Tip, now_ms: int, at_ms: int) -> None:
        self.now_ms = now_ms
        """The writer's time, Unix ms."""
        self.sequence = tip.sequence
        """Sequence of the last event added."""
        self.at_ms = at_ms
        """The time of all the events, by the hybrid logical clock, Unix ms. Never before `now_ms`.
        """
        self.deadline_ms = NO_DEADLINE
        """The earliest deadline of the commands that caused the events."""
        self.events: list[Event] = []
        self.outgoing: list[Outgoing] = []
        self._runs: list[_Run] = []
        self._callers: dict[Caller, int] = {}
        """Caller → its 1-based index in the frame's `callers`."""
        self._caller_indexes: dict[int, int] = {}
        """Event index → caller index, for events that a client caused."""

    def add(self, event: Event, sender_id: str, number: int, caller: Caller | None) -> None:
        """Add the next event, with the sender and the number of the message that caused it."""
        if caller is not None:
            index = self._callers.setdefault(caller, len(self._callers) + 1)
            self._caller_indexes[len(self.events)] = index
        self.events.append(event)
        self.sequence += 1
        if self._runs:
            run = self._runs[-1]
            # Events without a sender have no numbers, so any of them continues such a run.
            is_next = not sender_id or number == run.first_number + run.count
            if is_next and run.sender_id == sender_id:
                run.count += 1
                return
        self._runs.append(_Run(sender_id, number, 1))

    def sources(self, sender_id: str, first_number: int) -> list[Source]:
        """Return the frame's sources.

        `sender_id` and `first_number` identify the last frame that was taken from the queue. A
        replay reads its position in the queue from the last source. If the last source doesn't
        match that queued frame, one more source is added, which has no events.
        """
        sources = [
            Source(run.sender_id, run.first_number, self.at_ms, run.count) for run in self._runs
        ]
        last = sources[-1]
        if last.sender_id != sender_id or last.first_number != first_number:
            sources.append(Source(sender_id, first_number, self.at_ms, 0))
        return sources

    def callers(self) -> tuple[tuple[Caller, ...], tuple[int, ...]]:
        """Return the fields `callers` and `caller_indexes` of the frame."""
        if not self._callers:
            return (), ()
        # One index for each event, and 0 for an event without a caller. `map` loops at C speed.
        indexes = map(self._caller_indexes.get, range(len(self.events)), repeat(0))
        return tuple(self._callers), tuple(indexes)
