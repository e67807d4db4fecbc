"""Builds journal frames that continue a hash chain, and reads their events."""

from contracts.chain import Tip, advance_tip
from contracts.messages.events import EpochOpened, Event
from contracts.messages.frames import EVENT_FRAME, EventFrame, Source, decode_events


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
