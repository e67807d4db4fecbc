"""New journals that continue old ones: the one operation behind a restore and a split (ADR 52).

    old journal   │ part │ part │ tail ·······x│
    new journal     inherited   │ tail ·······x│      in the archive
                                              x ···   in NATS, at its old stream sequence

Stream sequences stay the same, so snapshots of the old journals stay valid. Every step is
idempotent, and none changes the old journals.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from hashlib import sha256

import msgspec
from msgspec import Struct

from contracts.messages.frames import frame_hash
from contracts.partitions import COORDINATOR, all_partitions, partition_title
from contracts.slot_map import SlotMap
from contracts.subjects import journal_stream, journal_subject
from contracts.versions import RELEASE
from ewallet.backup.restore import mark_restoring, open_wallet, with_resumed_appends
from ewallet.backup.stored_cuts import JournalCut
from infra.backup.archive import Archive, copy_past, in_archive_thread
from infra.backup.lineage import Parent
from infra.broker.port import Broker, StoredMessage
from infra.runtime.process import FatalError
from reader.core.lineage import Cursor

_log = logging.getLogger(__name__)


class Tail(Struct, frozen=True):
    """The end of an old journal. The archive has everything before it."""

    journal: str
    """The journal's `Extent.archived_as`."""
    messages: Sequence[StoredMessage]
    """From the beginning of a part through a chained frame. Empty only if the journal is."""

    @property
    def first(self) -> int:
        """The stream sequence at which it begins."""
        return self.messages[0].sequence if self.messages else 1

    @property
    def last(self) -> int:
        """The stream sequence of its last frame, or 0."""
        return self.messages[-1].sequence if self.messages else 0


class Origin(Struct, frozen=True):
    """The consistent cut at which a new wallet begins."""

    slots: SlotMap
    """The new wallet's slot map."""
    tails: dict[int, Tail]
    """By partition of the old wallet, including the coordinator."""
    split_frames: dict[int, bytes] = {}
    """For a split, the frame that each new account partition adds to its parent's tail."""
    api_keys: str = ""
    """Only for a split. See `ewallet.backup.file.Header`."""

    @property
    def partitions(self) -> Sequence[int]:
        """The new wallet's partitions, including the coordinator."""
        return all_partitions(self.slots.partition_count)

    def parent_of(self, partition: int) -> int:
        """Return the partition of the old wallet that a new one continues."""
        if partition == COORDINATOR or not self.split_frames:
            return partition
        return partition % self.slots.former_counts[-1]

    def tail_of(self, partition: int) -> Tail:
        """Return the tail that a new partition continues."""
        return self.tails[self.parent_of(partition)]

    def first_in_nats(self, partition: int) -> tuple[int, bytes | None]:
        """Return the stream sequence at which a new stream begins, and its frame if it has one."""
        tail = self.tail_of(partition)
        if partition in self.split_frames:
            return tail.last + 1, self.split_frames[partition]
        return (tail.last, tail.messages[-1].data) if tail.messages else (1, None)


def tail_at(archive: Archive, journal: JournalCut, end: Cursor) -> Tail:
    """Return a journal's tail through a trusted frame, which is at or before its cut. Blocks.

    Raise FatalError if the archive lacks that frame, and the errors of `Archive.messages`.
    """
    last = end.stream_sequence
    if not last:
        return Tail(journal.name, [])
    if last > journal.archived:
        first = journal.archived + 1
        stored = journal.messages
    else:
        first = max((each for each in archive.parts(journal.name) if each <= last), default=1)
        stored = archive.messages(journal.name, first)
    messages = [each for each in stored if first <= each.sequence <= last]
    is_whole = [each.sequence for each in messages] == [*range(first, last + 1)]
    if not is_whole or frame_hash(messages[-1].data) != end.tip.hash:
        raise _lacking_error(archive, journal.name, last)
    return Tail(journal.name, messages)


def _lacking_error(archive: Archive, journal: str, sequence: int) -> FatalError:
    return FatalError(
        f"{' and '.join(map(str, archive.locations))}: the part of {journal} with stream sequence"
        f" {sequence} is missing or was changed. Check that this is the old wallet's location, and"
        " restore that file from a copy or an earlier version."
    )


async def check_past(source: Archive, origin: Origin) -> None:
    """Raise FatalError or BrokerError unless an archive has both ends of each journal's past.

    The parts in between are left to the scrub and to `ewallet verify`.
    """
    for tail in origin.tails.values():
        for sequence in (1, tail.first - 1) if tail.first > 1 else ():
            if not await in_archive_thread(source.messages, tail.journal, sequence):
                raise _lacking_error(source, tail.journal, sequence)


@asynccontextmanager
async def continuing(
    broker: Broker, origin: Origin, source: Archive, archive: Archive
) -> AsyncIterator[None]:
    """Create a wallet in an empty broker. Services may start once the block has ended.

    `source` has the old journals' parts, and `archive` is the new wallet's. Parts are copied only
    where the two differ. Raise FatalError if the broker holds other data. After a BrokerError,
    OSError or crash, calling again with the same origin resumes.
    """
    await check_past(source, origin)
    firsts = {each: origin.first_in_nats(each)[0] for each in origin.partitions}
    identity = sha256(msgspec.msgpack.encode(origin)).hexdigest()
    revision = await mark_restoring(broker, identity, firsts)
    await _copy_parts(origin, source, archive)
    await with_resumed_appends(broker, origin.partitions, partial(_append_ends, broker, origin))
    for partition in origin.partitions:
        await _begin_archive(broker, origin, archive, partition)
    yield
    # This release has written the new journals, whatever version the old wallet had turned on.
    await open_wallet(broker, revision, origin.slots, RELEASE, origin.api_keys)


async def _copy_parts(origin: Origin, source: Archive, archive: Archive) -> None:
    clock = asyncio.get_running_loop().time
    began_s = clock()
    byte_count = 0
    for tail in origin.tails.values():
        for location in archive.locations:
            copy = partial(copy_past, source, location, tail.journal, before=tail.first)
            byte_count += await in_archive_thread(copy)
    _log.info("journal parts: copied %s bytes in %.2f s", byte_count, clock() - began_s)


async def _append_ends(broker: Broker, origin: Origin, stored: Mapping[int, int]) -> None:
    for partition in origin.partitions:
        sequence, data = origin.first_in_nats(partition)
        if data is not None and stored[partition] < sequence:
            subject = journal_subject(partition)
            await (await broker.append(subject, data, expected_last_sequence=sequence - 1))


async def _begin_archive(broker: Broker, origin: Origin, archive: Archive, partition: int) -> None:
    """Read a new journal back, and store its lineage and its first part."""
    stream = journal_stream(partition)
    sequence, data = origin.first_in_nats(partition)
    if data is None:
        return
    extent = await broker.extent(stream)
    stored = await broker.stored_message(stream, sequence)
    if stored is None or stored.data != data or extent.last > sequence:
        raise FatalError(
            f"{partition_title(partition)}: the stored journal differs from the backup. No service"
            " will start on it. Delete the data of the NATS servers, and restore again."
        )
    if sequence == 1:  # NATS has the whole journal
        return
    tail = origin.tail_of(partition)
    parent = Parent(tail.journal, last_shared=tail.last, first_own=tail.first)
    ancestors = await in_archive_thread(archive.lineage, tail.journal)
    parents = [parent, *(each.before(parent) for each in ancestors)]
    # Consumers cross from the archive to NATS at this message, so it needs its new timestamp.
    part = [*tail.messages[: sequence - tail.first], stored.without_note()]
    await in_archive_thread(archive.begin, extent.archived_as, parents, part)
