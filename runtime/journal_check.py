"""Checks, before a journal is followed, that it still holds the frames that were read before."""

from pathlib import Path

from broker.port import Broker, StoredMessage
from broker.witness import Witnessed, newest_witness_path, read_witness
from contracts.messages.frames import frame_hash
from contracts.parties import party_title
from contracts.subjects import journal_stream
from runtime.process import Unfit


class JournalInDoubt(Unfit):
    """The journal contradicts what was read from it before."""


async def checked_mark(broker: Broker, party: int, data_dir: Path | None) -> Witnessed | None:
    """Return a journal's high-water mark for a command, which keeps none of its own.

    It is the newest one of the services that use a data folder, None if there is none. Raise
    JournalInDoubt if the journal lacks its frame.
    """
    path = None if data_dir is None else newest_witness_path(data_dir, party)
    if path is None:
        return None
    mark = read_witness(path)
    await check_journal(broker, party, mark, str(path))
    return mark


async def journal_end(broker: Broker, party: int, mark: Witnessed | None) -> int:
    """Return the stream sequence of a journal's last message, given its checked high-water mark."""
    last = await broker.last_sequence(journal_stream(party))
    # A NATS server that has just lost its leadership may lack the end.
    return last if mark is None else max(last, mark.stream_sequence)


async def check_journal(
    broker: Broker, party: int, known: Witnessed | None, what: str
) -> StoredMessage | None:
    """Return the message of a frame that was read before, None if no frame was.

    `what` names the file or folder that remembers it. Raise JournalInDoubt if the journal does not
    hold the frame in its place.
    """
    if known is None or not known.stream_sequence:
        return None
    stream = journal_stream(party)
    message = await broker.stored_message(stream, known.stream_sequence)
    if message is not None and frame_hash(message.data) == known.hash:
        return message
    now = "gone" if message is None else "another one"
    raise JournalInDoubt(
        f"{party_title(party)}: message {known.stream_sequence} of the journal {stream} held "
        f"events up to sequence {known.sequence}, as {what} shows. Now it is {now}. Nothing is "
        "served. Stop the wallet, and keep a copy of its data. Then restore the journal from a "
        "copy that holds these events, or the newest backup into a new folder. Only if you know "
        f"that the journal is right, remove {what}."
    )
