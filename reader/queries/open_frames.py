"""Keeps the frames in the middle of which a page of the event feed has ended.

A batch's frame fills hundreds of pages. Without this cache, each of them would decode the whole
frame and its successor, and hash both.
"""

from collections import OrderedDict
from typing import Final

from contracts.messages.feed import HASH_PREFIX_BYTES, FeedPosition
from contracts.messages.frames import EventFrame
from infra.broker.verifier import Link

OPEN_BYTES_MAX: Final = 16 * 1_024 * 1_024
"""Estimated memory of the open frames of all partitions. The largest frame takes about half."""

EXPANDED_ROWS: Final = 2_048
"""Rows of a batch that become events at a time. Each expansion validates the whole batch."""

# For the estimate of a frame's memory:
_COPIES: Final = 4
"""The frame's texts are in its message, its columns and its events, and may be wider there."""
_ROW_BYTES: Final = 96
"""The columns of one transfer in a batch, and the object of its memo."""
_EVENT_BYTES: Final = 512
"""The objects of one event, besides their texts."""


def _size_bytes(link: Link) -> int:
    """Estimate the memory of an open frame, whichever of its rows are expanded."""
    _, frame, message = link
    is_batch = not isinstance(frame, EventFrame)
    event_count = min(frame.count, EXPANDED_ROWS) if is_batch else frame.count
    return _COPIES * len(message.data) + _ROW_BYTES * frame.count + _EVENT_BYTES * event_count


class OpenFrame:
    """A verified frame, and the events of it that were read last."""

    def __init__(self, link: Link) -> None:
        self.link = link
        self.size_bytes: Final = _size_bytes(link)
        self._expanded: EventFrame | None = None
        self._expanded_rows = range(0)

    def events(self, rows: range) -> tuple[EventFrame, range]:
        """Return a frame with the events of up to EXPANDED_ROWS rows, and their indexes in it."""
        frame = self.link.frame
        if isinstance(frame, EventFrame):
            return frame, rows
        # The rows are noted last, because later queries use this frame even if the expansion fails.
        if self._expanded is None:  # many frames are read only once, so don't read ahead yet
            self._expanded = frame.expanded(rows)
            self._expanded_rows = rows
        elif rows[0] not in self._expanded_rows or rows[-1] not in self._expanded_rows:
            ahead = range(rows.start, min(rows.start + EXPANDED_ROWS, frame.count))
            self._expanded = frame.expanded(ahead)
            self._expanded_rows = ahead
        first_row = self._expanded_rows.start
        return self._expanded, range(rows.start - first_row, rows.stop - first_row)


class OpenFrames:
    """An LRU cache that all partitions of a reader share."""

    def __init__(self, bytes_max: int = OPEN_BYTES_MAX) -> None:
        self.size_bytes = 0
        """Estimated memory of the frames that are kept."""
        self._bytes_max = bytes_max
        self._frames = OrderedDict[tuple[int, int], OpenFrame]()
        """By partition and stream sequence. The one that was kept last is at the end."""

    def at(self, partition: int, position: FeedPosition) -> OpenFrame | None:
        """Return the frame that a position names, if it is kept."""
        kept = self._frames.get((partition, position.stream_sequence))
        if kept is None:
            return None
        tip, frame, _ = kept.link
        has_sequence = frame.first_sequence <= position.sequence <= tip.sequence
        return kept if has_sequence and tip.hash[:HASH_PREFIX_BYTES] == position.hash else None

    def keep(self, partition: int, frame: OpenFrame) -> None:
        """Add or renew a frame, and evict the oldest ones that no longer fit."""
        key = (partition, frame.link.message.sequence)
        if replaced := self._frames.pop(key, None):
            self.size_bytes -= replaced.size_bytes
        self._frames[key] = frame
        self.size_bytes += frame.size_bytes
        while self.size_bytes > self._bytes_max:
            _, oldest = self._frames.popitem(last=False)
            self.size_bytes -= oldest.size_bytes

    def clear(self) -> None:
        """Forget all frames."""
        self._frames.clear()
        self.size_bytes = 0
