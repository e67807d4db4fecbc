"""Finds the place from which to read a journal, so that a long past is not read again.

A frame counts only if it follows the tip. So a reading that begins in the middle needs a frame that
counts. It is recognised by its successors: late frames of a deposed writer have hardly any.
"""

from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from contracts.chain import Chained, Tip, follow, genesis, tip_after
from contracts.messages.frames import DecidedBatch, EventFrame, FrameDecodeError, decode_events
from contracts.subjects import journal_stream
from infra.broker.port import Broker, BrokerError, JournalTruncatedError, StoredMessage

WINDOW: Final = 32
"""Number of messages that show which frames count."""


class Start(Struct, frozen=True):
    """A place in a journal."""

    message: StoredMessage | None
    """The message to read after; None for the journal's start."""
    tip: Tip
    """The tip after that message."""


async def find_start(broker: Broker, partition: int, after: float, end: int) -> Start:
    """Return a place from which all events after the sequence `after` can be read.

    `end` is the stream sequence of the journal's last message. The place is close to the event, or
    in rare doubt the journal's start. Raise BrokerError.
    """
    stream = journal_stream(partition)

    async def stored(place: int) -> StoredMessage:
        message = await broker.stored_message(stream, place)
        if message is None:
            raise BrokerError(f"Message {place} of {stream} can't be read now. Try again")
        return message

    async def is_before(place: int) -> bool:
        try:
            frame = _frame(await stored(place))
        except JournalTruncatedError:  # without the archive, only what NATS has can be read
            return True
        return frame is not None and frame.first_sequence <= after

    begins, begins_later = 0, end + 1
    while begins_later - begins > 1:
        middle = (begins + begins_later) // 2
        if await is_before(middle):
            begins = middle
        else:
            begins_later = middle
    if begins > WINDOW:
        start = trusted_start([await stored(begins - back) for back in range(WINDOW, 0, -1)])
        if start is not None and start.tip.sequence <= after:
            return start
    return Start(None, genesis(partition))


def trusted_start(messages: Sequence[StoredMessage]) -> Start | None:
    """Return the first message on whose frame more than half of all these messages build."""
    for number, message in enumerate(messages[: len(messages) // 2], 1):
        if _frame(message) is None:
            continue
        start = Start(message, tip_after(message.data))
        if _successors(start.tip, messages[number:]) > len(messages) // 2:
            return start
    return None


def _successors(tip: Tip, messages: Sequence[StoredMessage]) -> int:
    """Return how many of the messages continue the chain from a tip."""
    count = 0
    for message in messages:
        link = follow(tip, message.data)
        if isinstance(link, Chained):
            tip = link.tip
            count += 1
    return count


def _frame(message: StoredMessage) -> EventFrame | DecidedBatch | None:
    try:
        return decode_events(message.data)
    except FrameDecodeError:
        return None
