"""Converts a backup file into journal parts, from which a restore continues as from any others.

A file has neither stream sequences nor the broker's timestamps. Its frames are numbered from 1 and
dated by their events, so the same file always gives the same parts, and a conversion can resume.
"""

from collections.abc import AsyncIterator
from hashlib import sha256

from contracts.chain import split_in
from contracts.partitions import COORDINATOR, all_partitions
from contracts.slot_map import SlotMap
from contracts.subjects import journal_stream, journal_subject
from contracts.versions import RELEASE
from ewallet.backup.file import Backup
from ewallet.backup.history import Frame, Progress, check_begun, no_progress
from ewallet.backup.restore import Origin, Tail
from infra.backup.archive import Archive, in_archive_thread
from infra.broker.port import StoredMessage
from infra.broker.slot_map import ObsoleteReleaseError


class _Journal:
    """Stores a journal's full parts, and keeps the rest."""

    def __init__(self, archive: Archive, name: str) -> None:
        self.tail = Tail(name, [])
        self._archive = archive
        self._messages: list[StoredMessage] = []
        self._byte_count = 0

    async def add(self, frame: Frame) -> None:
        sequence = self.tail.last + 1
        if self._archive.is_full(len(self._messages), self._byte_count):
            await in_archive_thread(self._archive.store, self.tail.journal, self._messages)
            self._messages = []
            self._byte_count = 0
        at_ns = frame.tip.at_ms * 1_000_000
        subject = journal_subject(frame.partition)
        self._messages.append(StoredMessage(sequence, at_ns, subject, frame.data))
        self._byte_count += len(frame.data)
        self.tail = Tail(self.tail.journal, self._messages)


async def check_restorable(
    backup: Backup, until_ms: int | None, progress: Progress = no_progress
) -> None:
    """Raise FatalError or ObsoleteReleaseError unless the file can be restored to a timestamp."""
    if backup.header.cluster_version > RELEASE:
        raise ObsoleteReleaseError(backup.header.cluster_version)
    if until_ms is None:
        return
    backup.check_covers(until_ms)
    first_ms = backup.complete_ms
    async for frame in backup.frames(progress=progress):
        first_ms = min(first_ms, frame.tip.at_ms)
    check_begun(until_ms, first_ms)


async def import_file(
    backup: Backup, archive: Archive, until_ms: int | None = None, progress: Progress = no_progress
) -> Origin:
    """Store a file's frames up to a timestamp in an archive, and return the wallet at that point.

    Call `check_restorable` first. Raise the errors of `History.frames` and `Archive.store`.
    """
    slots = backup.slots_at(until_ms)
    unique = sha256(b"%b until %r" % (backup.checksum, until_ms)).hexdigest()[:16]
    journals = {
        partition: _Journal(archive, f"{journal_stream(partition)}-file{unique}")
        for partition in all_partitions(slots.partition_count)
    }
    async for frame in _with_copies(backup.frames(until_ms, progress), slots):
        await journals[frame.partition].add(frame)
    tails = {partition: journal.tail for partition, journal in journals.items()}
    return Origin(slots, tails, api_keys=backup.header.api_keys)


async def _with_copies(frames: AsyncIterator[Frame], slots: SlotMap) -> AsyncIterator[Frame]:
    """Yield each frame for its own partition, and for those that are forked from it later."""
    count = slots.partition_counts[0]
    async for frame in frames:
        if split := split_in(frame.content):
            count = split.partition_counts[-1]
        yield frame
        if frame.partition != COORDINATOR:
            for fork in range(frame.partition + count, slots.partition_count, count):
                yield frame._replace(partition=fork)
