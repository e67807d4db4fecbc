"""Checks, before a journal is consumed, that it still holds the frames read from it earlier."""

from pathlib import Path

from contracts.messages.frames import frame_hash
from contracts.partitions import partition_title
from contracts.subjects import journal_stream
from infra.broker.high_water_mark import (
    HighWaterMark,
    newest_high_water_mark_path,
    read_high_water_mark,
)
from infra.broker.port import Broker, BrokerError, FatalBrokerError, StoredMessage
from infra.broker.verifier import BrokenChainError
from infra.runtime.process import FatalError


class JournalMismatchError(FatalError):
    """The journal contradicts what was read from it before."""

    def __init__(self, message: str, sequence: int = 0) -> None:
        """`sequence` is that of the last event of the frame that was read."""
        super().__init__(message)
        self.sequence = sequence


async def checked_mark(
    broker: Broker, partition: int, data_dir: Path | None
) -> HighWaterMark | None:
    """Return a journal's high-water mark for a CLI command, which keeps none of its own.

    This is the furthest mark of the services that use `data_dir`, or None. Raise
    JournalMismatchError if the journal lacks the marked frame.
    """
    path = None if data_dir is None else newest_high_water_mark_path(data_dir, partition)
    if path is None:
        return None
    mark = read_high_water_mark(path)
    await check_mark(broker, partition, mark, str(path))
    return mark


async def check_mark(broker: Broker, partition: int, mark: HighWaterMark | None, what: str) -> None:
    """Like `check_journal`, but pass a mark whose frame was truncated and is no longer stored.

    Such a mark is merely old, as after a long downtime: the journal has gone beyond it.
    """
    if mark is None:
        return
    try:
        await check_journal(broker, partition, mark, what)
    except FatalBrokerError:
        extent = await broker.extent(journal_stream(partition))
        is_truncated = mark.stream_sequence < extent.first
        if not is_truncated:
            raise


async def journal_end(broker: Broker, partition: int, mark: HighWaterMark | None) -> int:
    """Return the stream sequence of a journal's last message, given its checked high-water mark."""
    last = await broker.last_sequence(journal_stream(partition))
    # A NATS server that has just lost its leadership may lack the end.
    return last if mark is None else max(last, mark.stream_sequence)


async def check_journal(
    broker: Broker, partition: int, known: HighWaterMark | None, what: str
) -> StoredMessage | None:
    """Return the message that holds the `known` frame, or None if no frame is known.

    `what` names the file or folder that recorded the frame. Raise JournalMismatchError if the
    journal does not hold that frame at its stream sequence.
    """
    if known is None or not known.stream_sequence:
        return None
    stream = journal_stream(partition)
    message = await broker.stored_message(stream, known.stream_sequence)
    if message is not None and frame_hash(message.data) == known.hash:
        return message
    now = "gone" if message is None else "another one"
    raise JournalMismatchError(
        f"{partition_title(partition)}: message {known.stream_sequence} of the journal {stream} "
        f"held events up to sequence {known.sequence}, as {what} shows. Now it is {now}. Nothing "
        'is served. Stop the wallet, and keep a copy of its data. Then see "Repair a journal" in '
        "docs/operate/runbook.md.",
        known.sequence,
    )


async def is_anchored(broker: Broker, partition: int, tip: HighWaterMark, read: int) -> bool:
    """Return whether a replay has reached a frame in NATS, whose hash vouches for all before it.

    The chain alone does not show that: after a forged archive with a high epoch, all of NATS's
    frames are skipped as fenced. `read` is the stream sequence of the last message read. False
    means that NATS has truncated that message by now, so the caller must read on.

    Raise BrokenChainError if NATS's frames don't continue the replay, and BrokerError if the tip's
    message can't be read.
    """
    if not (broker.has_archive and tip.stream_sequence):
        return True
    stream = journal_stream(partition)
    message = await broker.stored_message(stream, tip.stream_sequence)
    # NATS may truncate at any time. If the extent is read after the message and still includes it,
    # then the message came from NATS, and not from the archive.
    extent = await broker.extent(stream)
    if read < extent.first:
        return False
    if message is None:
        raise BrokerError(f"{stream} lacks message {tip.stream_sequence}, which was read before")
    if tip.stream_sequence < extent.first or frame_hash(message.data) != tip.hash:
        evidence = "the frames in NATS do not continue the archive, which must have been changed"
        raise BrokenChainError(partition, tip.sequence, evidence)
    return True
