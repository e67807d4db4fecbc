"""An event frame under construction."""

from itertools import repeat

from msgspec import Struct

from contracts.chain import Tip
from contracts.messages.commands import Caller
from contracts.messages.events import Event
from contracts.messages.frames import Source
from writer.core.rules import Outgoing


class _Sender(Struct):
    """The sender of consecutive events. It becomes a `Source`."""

    sender_id: str
    first_number: int
    count: int


class Draft:
    """Collects the events of a commit group, and the outgoing messages they cause."""

    def __init__(self, tip: Tip, now_ms: int, at_ms: int) -> None:
        self.now_ms = now_ms
        """The writer's time, Unix ms."""
        self.sequence = tip.sequence
        self.at_ms = at_ms
        """Time of the events, Unix ms: the writer's, or the partition's if that is ahead."""
        self.events: list[Event] = []
        self.outgoing: list[Outgoing] = []
        self._senders: list[_Sender] = []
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
        last = self._senders[-1] if self._senders else None
        if (
            last is not None
            and last.sender_id == sender_id
            and (last.first_number + last.count == number or not sender_id)
        ):
            last.count += 1
        else:
            self._senders.append(_Sender(sender_id, number, 1))

    def sources(self, sender_id: str, first_number: int) -> list[Source]:
        """Return the sources in order. The last identifies the latest queued frame consumed."""
        sources = [
            Source(sender.sender_id, sender.first_number, self.at_ms, sender.count)
            for sender in self._senders
        ]
        frame_id = (sender_id, first_number)
        if (sources[-1].sender_id, sources[-1].first_number) != frame_id:
            sources.append(Source(*frame_id, self.at_ms, 0))
        return sources

    def callers(self) -> tuple[tuple[Caller, ...], tuple[int, ...]]:
        """Return the fields `callers` and `caller_indexes` of the frame."""
        if not self._callers:
            return (), ()
        indexes = map(self._caller_indexes.get, range(len(self.events)), repeat(0))
        return tuple(self._callers), tuple(indexes)
