"""Builds journal frames that continue a hash chain, and reads their events."""

from contracts.chain import Tip, advance_tip
from contracts.limits import TIMESTAMP_MS_MAX
from contracts.messages.events import EpochOpened, Event
from contracts.messages.frames import (
    EVENT_FRAME,
    EXPIRING_FRAME,
    EventFrame,
    ExpiringFrame,
    Source,
    decode_events,
)


def next_frame(tip: Tip, *events: Event) -> tuple[Tip, bytes]:
    """Return the tip after a frame with these events, and the frame."""
    epoch = tip.epoch + isinstance(events[0], EpochOpened)
    sources = [Source("", 0, tip.at_ms + 1, len(events))]
    frame = EventFrame(epoch, tip.sequence + 1, tip.hash, 0, sources, list(events))
    data = EVENT_FRAME.encode(frame)
    return advance_tip(tip, frame, data), data


def decode_event_frame(data: bytes) -> EventFrame:
    """Return a frame of a journal with its events one by one, even if it holds a batch."""
    frame = decode_events(data)
    return frame if isinstance(frame, EventFrame) else frame.expanded()


def expiring(data: bytes, deadline_ms: int = TIMESTAMP_MS_MAX) -> bytes:
    """Give an encoded frame of commands a deadline, by default one that never passes."""
    return EXPIRING_FRAME.encode(ExpiringFrame(deadline_ms, data))
