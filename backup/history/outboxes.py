"""A cheap check that no journal of a cut has lost its end: credits and settlements have causes.

Offsets and sequences state these causes, so columnar frames are never expanded. `ewallet verify`
checks every protocol.
"""

from array import array
from collections import Counter
from collections.abc import Iterable

from contracts.chain import split_in
from contracts.messages.batches import sent_ranges
from contracts.messages.events import CreditApplied, CreditRejected, OutboxSettled, TransferSent
from contracts.messages.frames import DecidedBatch, JournalFrame, ReceivedBatch
from contracts.partitions import partition_title
from infra.runtime.process import FatalError
from reader.core.rows import OutboxState


class Outboxes:
    """How far each outbox reaches in a cut, as end offsets by sender and receiver."""

    def __init__(self) -> None:
        self._sent = Counter[tuple[int, int]]()
        self._received = Counter[tuple[int, int]]()
        self._settled = Counter[tuple[int, int]]()

    def resume(self, sender: int, outboxes: Iterable[OutboxState]) -> None:
        """Begin with a partition's outboxes at a base. All that they had sent may have arrived."""
        for receiver, first_offset, debits in outboxes:
            end_offset = first_offset + len(array("q", debits))
            self._sent[sender, receiver] = end_offset
            self._received[sender, receiver] = end_offset

    def add(self, partition: int, frame: JournalFrame) -> None:
        """Add the next frame of a partition. Raise FatalError like `check` at a split."""
        if split_in(frame):
            self.check()
            self._sent = Counter()
            self._received = Counter()
            self._settled = Counter()
        elif isinstance(frame, DecidedBatch):
            for sent in sent_ranges(frame.outcomes):
                self._sent[partition, sent.receiver] = sent.first_offset + len(sent.rows)
        elif isinstance(frame, ReceivedBatch):
            for each in frame.ranges:
                self._received[each.sender, partition] = each.first_offset + each.transfers.count
        else:
            for event in frame.events:
                if type(event) is TransferSent:
                    self._sent[partition, event.receiver] = event.offset + 1
                elif type(event) is CreditApplied or type(event) is CreditRejected:
                    self._received[event.sender, partition] = event.offset + 1
                elif type(event) is OutboxSettled:
                    self._settled[partition, event.receiver] = event.end_offset

    def check(self) -> None:
        """Raise FatalError unless every outbox has settled ≤ received ≤ sent."""
        for pair in sorted({*self._received, *self._settled}):
            settled = self._settled[pair]
            received = self._received[pair]
            sent = self._sent[pair]
            if settled <= received <= sent:
                continue
            sender, receiver = map(partition_title, pair)
            claim = f"sent {sent}" if received > sent else f"settled {settled}"
            raise FatalError(
                f"The journals contradict each other, so no backup was made. {sender} {claim}"
                f" transfers to {receiver}, but {received} were received. Check the NATS servers,"
                ' and retry. If this persists, stop the wallet, and see "Repair a journal" in'
                " docs/operate/runbook.md."
            )
