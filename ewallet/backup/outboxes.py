"""The outboxes within a consistent cut: a credit follows its debit, and a settlement its credits.

Offsets and sequences state these causes, so columnar frames are never expanded. Pure.
"""

from collections import Counter
from collections.abc import Iterator

from contracts.messages.batches import sent_ranges
from contracts.messages.events import CreditApplied, CreditRejected, OutboxSettled, TransferSent
from contracts.messages.frames import DecidedBatch, EventFrame, JournalFrame, ReceivedBatch
from contracts.partitions import partition_title


class Outboxes:
    """How far each journal and each outbox reaches in the cut."""

    def __init__(self) -> None:
        self._sequences = Counter[int]()
        """The last sequence of each partition."""
        self._sent = Counter[tuple[int, int]]()
        """The end offset of the debits, by sender and receiver."""
        self._settled = Counter[tuple[int, int]]()

    @property
    def unsettled_count(self) -> int:
        """The number of transfers that were sent but not settled."""
        return self._sent.total() - self._settled.total()

    def missing(self, partition: int, frame: JournalFrame) -> str | None:
        """Describe a credit or settlement of the frame whose cause is not in the cut."""
        for sender, offset in _credited_offsets(frame):
            if offset >= self._sent[sender, partition]:
                return f"the credit at offset {offset} of {partition_title(sender)} lacks its debit"
        for event in frame.events if isinstance(frame, EventFrame) else ():
            if (
                isinstance(event, OutboxSettled)
                and event.receiver_sequence > self._sequences[event.receiver]
            ):
                receiver = partition_title(event.receiver)
                return f"a settlement lacks sequence {event.receiver_sequence} of {receiver}"
        return None

    def add(self, partition: int, frame: JournalFrame) -> None:
        """Add the next frame of a partition."""
        self._sequences[partition] = frame.first_sequence + frame.count - 1
        if isinstance(frame, DecidedBatch):
            for sent in sent_ranges(frame.outcomes):
                self._sent[partition, sent.receiver] = sent.first_offset + len(sent.rows)
        for event in frame.events if isinstance(frame, EventFrame) else ():
            if isinstance(event, TransferSent):
                self._sent[partition, event.receiver] = event.offset + 1
            elif isinstance(event, OutboxSettled):
                self._settled[partition, event.receiver] = event.end_offset


def _credited_offsets(frame: JournalFrame) -> Iterator[tuple[int, int]]:
    """Yield the sender and offset of each credit; of a columnar range, only of the last."""
    if isinstance(frame, ReceivedBatch):
        for received in frame.ranges:
            yield received.sender, received.first_offset + received.transfers.count - 1
    elif isinstance(frame, EventFrame):
        for event in frame.events:
            if isinstance(event, (CreditApplied, CreditRejected)):
                yield event.sender, event.offset
