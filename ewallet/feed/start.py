"""Find where to start reading a journal, by binary search, to avoid replaying all of it.

A frame is valid only if it extends the hash chain, so a read that starts mid-journal needs a frame
that is known to be chained. Such a frame is recognised by its successors: the late frames of a
fenced writer have hardly any.
"""

from collections.abc import Sequence
from typing import Final

from msgspec import Struct

from contracts.chain import Chained, Tip, genesis, tip_after, verify_frame
from contracts.messages.frames import FrameDecodeError, JournalFrame, decode_events
from contracts.subjects import journal_stream
from infra.broker.port import Broker, BrokerError, JournalTruncatedError, StoredMessage

WINDOW: Final = 32
"""The number of messages inspected to decide which frames are chained."""


class Start(Struct, frozen=True):
    """A position in a journal."""

    message: StoredMessage | None
    """The message to read after; None for the journal's start."""
    tip: Tip
    """The tip after that message."""


async def find_start(broker: Broker, partition: int, after: float, end: int) -> Start:
    """Return a position from which all events after the sequence `after` can be read.

    `end` is the stream sequence of the journal's last message. The position is close to the event
    or, in rare ambiguous cases, the journal's start. Raise BrokerError.
    """
    stream = journal_stream(partition)

    async def stored(position: int) -> StoredMessage:
        message = await broker.stored_message(stream, position)
        if message is None:
            raise BrokerError(f"Message {position} of {stream} can't be read now. Try again")
        return message

    async def is_before(position: int) -> bool:
        try:
            frame = _frame(await stored(position))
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
        link = verify_frame(tip, message.data)
        if isinstance(link, Chained):
            tip = link.tip
            count += 1
    return count


def _frame(message: StoredMessage) -> JournalFrame | None:
    try:
        return decode_events(message.data)
    except FrameDecodeError:
        return None
