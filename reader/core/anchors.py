"""Anchors: the frames whose hashes a reader remembers, to authenticate archived frames."""

from bisect import bisect_left
from collections.abc import Iterable
from operator import attrgetter
from typing import Final

from contracts.messages.frames import JournalFrame
from reader.core.lineage import Cursor

ANCHOR_EVENTS: Final = 4_096
"""Events from one anchor to the next. The anchors of 100 million take 1.5 MB of a snapshot."""

_stream_sequence: Final = attrgetter("stream_sequence")
_sequence: Final = attrgetter("tip.sequence")


def is_anchor(frame: JournalFrame) -> bool:
    """Return whether a frame has an event whose sequence is a multiple of ANCHOR_EVENTS."""
    events_to_next_multiple = -frame.first_sequence % ANCHOR_EVENTS
    return events_to_next_multiple < frame.count


class Anchors:
    """The cursors after a journal's anchors.

    Frames form a hash chain, so the hash in a cursor vouches for all frames up to its own.

    A snapshot of 1.x has no anchors. After a start from such a snapshot, the older anchors are
    unknown until their frames are read again.
    """

    def __init__(self, cursors: Iterable[Cursor] = ()) -> None:
        self.cursors = list(cursors)
        """Oldest first; read-only for callers."""

    def add(self, cursor: Cursor) -> None:
        """Remember the cursor after an authentic anchor, unless the anchor is already known."""
        if self.at(cursor.stream_sequence) is None:
            self.cursors.insert(self._index(cursor.stream_sequence), cursor)

    def at(self, stream_sequence: int) -> Cursor | None:
        """Return the anchor with this stream sequence, None if there is none."""
        index = self._index(stream_sequence)
        if index < len(self.cursors) and self.cursors[index].stream_sequence == stream_sequence:
            return self.cursors[index]
        return None

    def before(self, stream_sequence: int) -> Cursor | None:
        """Return the newest anchor before a stream sequence, None if there is none."""
        index = self._index(stream_sequence)
        return self.cursors[index - 1] if index else None

    def around(self, sequence: int, last: int) -> tuple[int, int]:
        """Return the lowest and highest stream sequence whose frame may hold an event.

        `sequence` is the event's, and `last` is the highest stream sequence to consider.
        """
        index = bisect_left(self.cursors, sequence, key=_sequence)
        low = self.cursors[index - 1].stream_sequence + 1 if index else 1
        high = self.cursors[index].stream_sequence if index < len(self.cursors) else last
        return low, min(high, last)

    def _index(self, stream_sequence: int) -> int:
        return bisect_left(self.cursors, stream_sequence, key=_stream_sequence)
