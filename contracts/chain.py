"""The rule that keeps money safe: a frame counts only if it follows the tip of its journal.

Writers, readers and audits all read a journal through `follow`. So they agree on what happened,
even if a deposed writer or a duplicate has put other frames into the stream. `infra.broker.verifier`
tells such harmless frames from damage.
"""

from hashlib import blake2b

from msgspec import Struct

from contracts.messages.events import EpochOpened
from contracts.messages.frames import (
    HASH_BYTES,
    DecidedBatch,
    EventFrame,
    FrameDecodeError,
    decode_events,
    frame_hash,
    named_predecessor,
)
from contracts.partitions import partition_name


class Tip(Struct, frozen=True):
    """The place up to which a journal has been followed."""

    sequence: int
    hash: bytes
    epoch: int
    at_ms: int


class Chained(Struct, frozen=True):
    """A frame that counts, and the new tip after it."""

    tip: Tip
    content: EventFrame | DecidedBatch

    @property
    def frame(self) -> EventFrame:
        """The frame with an event for each transfer. Hot paths use `content`."""
        content = self.content
        return content if isinstance(content, EventFrame) else content.expanded()


class Unchained(Struct, frozen=True):
    """The reason why a frame does not count."""

    why: str
    is_orphan: bool = False
    """Whether it starts after the tip without being fenced by a later epoch. Its writer then knew
    a predecessor that the journal lacks."""


def genesis(partition: int) -> Tip:
    """Return the tip before the first frame. It names the partition, so journals can't be swapped."""
    name = f"ewallet journal {partition_name(partition)}"
    seed = blake2b(name.encode(), digest_size=HASH_BYTES).digest()
    return Tip(sequence=0, hash=seed, epoch=0, at_ms=0)


class UnsupportedFormatError(Exception):
    """A frame follows the tip, but this version does not understand it.

    Dropping it would lose transfers that clients know as done. The message says what to do.
    """


def follow(tip: Tip, data: bytes) -> Chained | Unchained:
    """Return the next frame of a journal with the new tip, or why the frame does not count.

    Raise UnsupportedFormatError.
    """
    try:
        frame = decode_events(data)
    except FrameDecodeError as error:
        if named_predecessor(data) == tip.hash:
            raise UnsupportedFormatError(
                f"The journal holds a frame after sequence {tip.sequence} that this version does"
                f" not understand ({error}). Nothing was changed. Run the version that wrote it."
            ) from error
        return Unchained(f"can't be decoded: {error}")
    why = _why_unchained(tip, frame)
    if why is not None:
        is_orphan = frame.first_sequence > tip.sequence and frame.epoch >= tip.epoch
        return Unchained(why, is_orphan)
    return Chained(advanced(tip, frame, data), frame)


def advanced(tip: Tip, frame: EventFrame | DecidedBatch, data: bytes) -> Tip:
    """Return the tip after a frame that follows this one. `data` holds the frame's bytes."""
    return Tip(
        sequence=tip.sequence + frame.count,
        hash=frame_hash(data),
        epoch=frame.epoch,
        at_ms=frame.times[-1],
    )


def tip_after(data: bytes) -> Tip:
    """Return the tip after a frame that is known to count."""
    frame = decode_events(data)
    before = Tip(sequence=frame.first_sequence - 1, hash=b"", epoch=0, at_ms=0)
    return advanced(before, frame, data)


def _accounts_for_events(frame: EventFrame | DecidedBatch) -> bool:
    if isinstance(frame, DecidedBatch):
        return frame.count > 0 and len(frame.outcomes.codes) in {0, frame.count}
    count = len(frame.events)
    if not count or sum(source.count for source in frame.sources) != count:
        return False
    if not frame.callers:
        return not frame.asked_by
    return len(frame.asked_by) == count and {*frame.asked_by, 0} == {*range(len(frame.callers) + 1)}


def _why_unchained(tip: Tip, frame: EventFrame | DecidedBatch) -> str | None:
    if frame.prev_hash != tip.hash:
        return f"follows {frame.prev_hash.hex()[:16]}, the tip is {tip.hash.hex()[:16]}"
    if frame.first_sequence != tip.sequence + 1:
        return f"starts at sequence {frame.first_sequence}, the tip is {tip.sequence}"
    if not _accounts_for_events(frame):
        return "has sources or callers that do not account for its events"
    if frame.epoch != tip.epoch + _opens_epoch(frame):
        return f"is of epoch {frame.epoch}, the tip is of {tip.epoch}"
    times = [tip.at_ms, *frame.times]
    if times != sorted(times):
        return "has times that run backwards"
    return None


def _opens_epoch(frame: EventFrame | DecidedBatch) -> bool:
    return isinstance(frame, EventFrame) and isinstance(frame.events[0], EpochOpened)
