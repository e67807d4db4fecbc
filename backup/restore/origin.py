"""The point in an old wallet's journals at which a restored or split wallet begins.

An `Origin` has one `Tail` for each old journal: its last part, cut off after the frame at which the
new wallet begins. Everything before the tail stays in the archive, where the new journal inherits
it. Positions are stream sequences, which count NATS messages from 1.
"""

from collections.abc import Sequence
from typing import NamedTuple

from msgspec import Struct

from backup.history.stored_cuts import JournalCut
from contracts.messages.frames import frame_hash
from contracts.partitions import COORDINATOR, all_partitions
from contracts.slot_map import SlotMap
from infra.backup.archive import Archive, in_archive_thread
from infra.backup.base import Base, journal_base
from infra.broker.port import StoredMessage
from infra.broker.restore_record import RestoreRecord
from infra.runtime.process import FatalError
from reader.core.lineage import Cursor


class Tail(Struct, frozen=True):
    """The end of an old journal. The archive has everything before it."""

    journal: str
    """The journal's `Extent.archived_as`."""
    messages: Sequence[StoredMessage]
    """From the beginning of a part through a chained frame. Empty only if the journal is."""

    @property
    def first(self) -> int:
        """The stream sequence at which the tail begins."""
        return self.messages[0].sequence if self.messages else 1

    @property
    def last(self) -> int:
        """The stream sequence of the tail's last frame, or 0."""
        return self.messages[-1].sequence if self.messages else 0


class FirstMessage(NamedTuple):
    """The only message that a restore puts into a new journal's stream in NATS."""

    sequence: int
    """The stream sequence at which the new stream begins."""
    frame: bytes | None
    """None if the old journal is empty, so that the new stream stays empty too."""


class Origin(Struct, frozen=True):
    """The consistent cut at which a new wallet begins.

    An interrupted restore is recognised by the hash of this struct, so a restore can't be resumed
    across a change of its fields.
    """

    slots: SlotMap
    """The new wallet's slot map."""
    tails: dict[int, Tail]
    """By partition of the old wallet, including the coordinator."""
    split_frames: dict[int, bytes] = {}
    """For a split, the frame that each new account partition adds to its parent's tail."""
    api_keys: str = ""
    """Only for a split. See `SplitPlan`."""
    has_authentication: bool | None = None
    """Whether the old wallet had authentication, or None if its backup doesn't say."""
    restore: RestoreRecord | None = RestoreRecord()
    """A split loses no writes, so it keeps the old wallet's record, if there is one."""

    @property
    def is_rehearsal(self) -> bool:
        """Whether the new wallet rejects writes until it is kept."""
        return self.restore is not None and self.restore.is_rehearsal

    @property
    def partitions(self) -> Sequence[int]:
        """The new wallet's partitions, including the coordinator."""
        return all_partitions(self.slots.partition_count)

    def parent_of(self, partition: int) -> int:
        """Return the partition of the old wallet that a new one continues."""
        if partition == COORDINATOR or not self.split_frames:
            return partition
        # A fork's number is its parent's plus a multiple of the old count: see `SlotMap`.
        old_partition_count = self.slots.former_counts[-1]
        return partition % old_partition_count

    def tail_of(self, partition: int) -> Tail:
        """Return the tail that a new partition continues."""
        return self.tails[self.parent_of(partition)]

    def first_in_nats(self, partition: int) -> FirstMessage:
        """Return the frame to which a new partition's writer chains its own first frame."""
        tail = self.tail_of(partition)
        if partition in self.split_frames:  # the split's frame follows the tail
            return FirstMessage(tail.last + 1, self.split_frames[partition])
        if tail.messages:  # the tail's last frame is in both the archive and NATS
            return FirstMessage(tail.last, tail.messages[-1].data)
        return FirstMessage(sequence=1, frame=None)


def tail_at(archive: Archive, journal: JournalCut, end: Cursor) -> Tail:
    """Return a journal's tail through a trusted frame, which is at or before its cut. Blocks.

    Raise FatalError if the archive lacks that frame, and the errors of `Archive.messages`.
    """
    last = end.stream_sequence
    if last == 0:
        return Tail(journal.name, [])

    if last > journal.archived:
        # No part has the frame yet. The cut itself carries the messages after the last part.
        first = journal.archived + 1
        candidates = journal.messages
    else:
        part_starts = archive.parts(journal.name)
        first = max((start for start in part_starts if start <= last), default=1)
        candidates = archive.messages(journal.name, first)
    messages = [message for message in candidates if first <= message.sequence <= last]

    sequences = [message.sequence for message in messages]
    has_gap = sequences != list(range(first, last + 1))
    if has_gap or frame_hash(messages[-1].data) != end.tip.hash:
        raise _missing_part_error(archive, journal.name, last)
    return Tail(journal.name, messages)


async def check_past(source: Archive, origin: Origin, base: Base | None) -> None:
    """Raise FatalError or BrokerError unless an archive has both ends of each journal's past.

    The past is what precedes the tail. The parts in between are left to `infra.backup.inventory`.
    """
    for partition, tail in origin.tails.items():
        oldest = journal_base(base, partition).first_part
        newest = tail.first - 1
        if oldest > newest:  # the tail is the whole history
            continue
        for sequence in (oldest, newest):
            messages = await in_archive_thread(source.messages, tail.journal, sequence)
            if not messages:
                raise _missing_part_error(source, tail.journal, sequence)


def _missing_part_error(archive: Archive, journal: str, sequence: int) -> FatalError:
    return FatalError(
        f"{archive.location}: the part of {journal} with stream sequence"
        f" {sequence} is missing or was changed. Check that this is the old wallet's location, and"
        " restore that file from a copy or an earlier version."
    )
