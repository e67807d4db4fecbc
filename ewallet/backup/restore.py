"""New journals that continue old ones: the one operation behind a restore and a split (ADR 55).

    old journal   │ part │ part │ tail ·······x│
    new journal     inherited   │ tail ·······x│      in the archive
                                              x ···   in NATS, at its old stream sequence

Stream sequences stay the same, so snapshots of the old journals stay valid. Every step is
idempotent, and none changes the old journals. The slot map is stored last, and no service starts
without it.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Collection, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from hashlib import sha256
from typing import Final

import msgspec
from msgspec import Struct

from contracts.messages.frames import frame_hash
from contracts.partitions import COORDINATOR, all_partitions, partition_title
from contracts.slot_map import SlotMap
from contracts.subjects import API_KEYS_SUBJECT, SLOT_MAP_SUBJECT, journal_stream, journal_subject
from contracts.versions import RELEASE
from ewallet.backup.base import record_base
from ewallet.backup.stored_cuts import IDLE_CUT_MS, Cut, JournalCut, load_cut
from infra.backup.archive import Archive, copy_past, in_archive_thread
from infra.backup.base import Base, journal_base
from infra.backup.lineage import Parent
from infra.backup.locations import Location
from infra.backup.snapshot_store import SnapshotStore, in_snapshot_thread
from infra.backup.succession import claim, superseded_by, superseded_by_split
from infra.backup.timeline import BrokenSealError, cut_numbers, timelines, timelines_with_cuts
from infra.broker.port import (
    AppendRejectedError,
    AppendTimeoutError,
    Broker,
    DisconnectedError,
    StoredMessage,
)
from infra.broker.slot_map import RESTORING, encode_slot_map
from infra.runtime.backup_check import wallet_timeline
from infra.runtime.process import FatalError
from infra.runtime.wall_clock import unix_ms
from reader.core.lineage import Cursor

_log = logging.getLogger(__name__)

_RETRY_S: Final = 0.5
_STALL_S_MAX: Final = 30.0
"""How long appends may keep failing. It outlasts an election."""
_CLOCK_SKEW_MS_MAX: Final = 60_000
_SILENCE_S: Final = IDLE_CUT_MS // 1_000 + 3


class OccupiedError(FatalError):
    """The broker is neither empty nor left by an interruption of the same restore."""

    def __init__(self) -> None:
        super().__init__(
            "There is a wallet already, or a part of another backup or point in time. Nothing was"
            " changed. Restore into a new data folder, or into empty NATS servers."
        )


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
    """Only for a split. See `SplitPlan`."""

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
        f"{archive.location}: the part of {journal} with stream sequence"
        f" {sequence} is missing or was changed. Check that this is the old wallet's location, and"
        " restore that file from a copy or an earlier version."
    )


async def check_past(source: Archive, origin: Origin, base: Base | None = None) -> None:
    """Raise FatalError or BrokerError unless an archive has both ends of each journal's past.

    The parts in between are left to `infra.backup.inventory`.
    """
    for partition, tail in origin.tails.items():
        oldest = journal_base(base, partition).first_part
        if oldest >= tail.first:
            continue
        for sequence in (oldest, tail.first - 1):
            if not await in_archive_thread(source.messages, tail.journal, sequence):
                raise _lacking_error(source, tail.journal, sequence)


def timelines_to_supersede(
    location: Location, split_parent: str | None, *, may_supersede: bool
) -> list[str]:
    """Return the timelines that a new wallet in a location replaces. Blocks.

    `split_parent` is the timeline whose split it completes, if any. Raise FatalError if it would
    stop any other wallet, unless the operator has said that it `may_supersede`.
    """
    owners = timelines_with_cuts(location)
    if split_parent in owners:
        successors = [
            each for each in owners if split_parent in superseded_by(location, each, None)
        ]
        if not successors:
            return superseded_by_split(location, split_parent)
    if owners and not may_supersede:
        raise FatalError(
            f"The new wallet would take over {location}, and the wallet that is backed up there"
            " would stop for good, even if it has payments that its backup lacks. Nothing was"
            " changed. To replace that wallet, make sure that it has stopped, and add --supersede."
            " To rehearse, unset EWALLET_BACKUP, or in a cluster name an empty location: the new"
            " wallet then gets a copy of the past, and the old one keeps running."
        )
    return timelines(location)


async def check_stopped(location: Location, superseded: Collection[str]) -> None:
    """Raise FatalError if one of these timelines is still storing cuts, as even an idle one does.

    One that has stored a split has stopped, although its backup service may run.
    """
    oldest_ms = unix_ms() - _CLOCK_SKEW_MS_MAX
    recent = [each for each in _newest_cuts(location, superseded) if each.taken_ms > oldest_ms]
    if all(each.split for each in recent):
        return
    _log.info("Making sure that the wallet of %s has stopped, for %s s.", location, _SILENCE_S)
    for _ in range(_SILENCE_S):
        await asyncio.sleep(1)
        if any(cut_numbers(location, each.timeline, after=each.number) for each in recent):
            raise FatalError(
                f"The wallet of {location} is still running, and the new one would replace it."
                " Nothing was changed. Stop it and its backup service first. For a rehearsal, unset"
                " EWALLET_BACKUP or name another."
            )


def _newest_cuts(location: Location, wanted: Collection[str]) -> list[Cut]:
    cuts = []
    for timeline in wanted:
        for number in cut_numbers(location, timeline)[-1:]:
            with suppress(BrokenSealError):
                cuts.append(load_cut(location, timeline, number, None))
    return cuts


async def check_vacant(broker: Broker) -> None:
    """Raise OccupiedError if a broker has a wallet. `continuing` makes the exact check."""
    found = await broker.value(SLOT_MAP_SUBJECT)
    if found is not None and not found.data.startswith(RESTORING):
        raise OccupiedError


@asynccontextmanager
async def continuing(
    broker: Broker, origin: Origin, source: Archive, archive: Archive, base: Base | None = None
) -> AsyncIterator[None]:
    """Create a wallet in an empty broker. Services may start once the block has ended.

    `source` has the old journals' parts, and `archive` is the new wallet's. Parts are copied only
    where the two differ. Raise FatalError if the broker holds other data. After a BrokerError,
    OSError or crash, calling again with the same origin resumes. With a `base`, the past
    begins there, and the block must call `hand_over_base`.
    """
    await check_past(source, origin, base)
    firsts = {each: origin.first_in_nats(each)[0] for each in origin.partitions}
    identity = sha256(msgspec.msgpack.encode(origin)).hexdigest()
    revision = await _mark_restoring(broker, identity, firsts)
    await _copy_parts(origin, source, archive.location, base)
    for partition in origin.partitions:
        await _append_first_frame(broker, origin, partition)
        await _begin_archive(broker, origin, archive, partition)
    yield
    if origin.api_keys:
        await broker.put(API_KEYS_SUBJECT, origin.api_keys.encode())
    # This release has written the new journals, whatever version the old wallet had turned on.
    slot_map = encode_slot_map(origin.slots, RELEASE)
    await broker.put(SLOT_MAP_SUBJECT, slot_map, expected_revision=revision)


async def claim_location(
    broker: Broker,
    location: Location,
    secret: str,
    superseded: Collection[str],
    source: Cut | None = None,
) -> None:
    """Make a new wallet the successor of some timelines. Call it within `continuing`.

    `source` is the cut that was restored, unless that was a file.
    """
    timeline = await wallet_timeline(broker)
    restored = {source.timeline: source.length} if source else {}
    await in_archive_thread(claim, location, timeline, secret, superseded, restored)


async def hand_over_base(
    broker: Broker, base: Base | None, source: Archive, archive: Archive, secret: str
) -> None:
    """Let a new wallet's history begin at the old one's base. Call it within `continuing`."""
    if base is None:
        return
    old_store = SnapshotStore(source.location)
    new_store = SnapshotStore(archive.location)
    for manifest in base.snapshots:
        await in_snapshot_thread(old_store.copy, manifest, new_store)
    await record_base(broker, archive, base, secret)


async def _copy_parts(origin: Origin, source: Archive, target: Location, base: Base | None) -> None:
    clock = asyncio.get_running_loop().time
    began_s = clock()
    byte_count = 0
    for partition, tail in origin.tails.items():
        oldest = journal_base(base, partition).first_part
        byte_count += await in_archive_thread(
            copy_past, source, target, tail.journal, oldest, tail.first
        )
    _log.info("journal parts: copied %s bytes in %.2f s", byte_count, clock() - began_s)


async def _append_first_frame(broker: Broker, origin: Origin, partition: int) -> None:
    """Retry through an election. The append is conditional, so a late one does no harm."""
    sequence, data = origin.first_in_nats(partition)
    clock = asyncio.get_running_loop().time
    deadline_s = clock() + _STALL_S_MAX
    while data is not None and await broker.last_sequence(journal_stream(partition)) < sequence:
        subject = journal_subject(partition)
        try:
            await (await broker.append(subject, data, expected_last_sequence=sequence - 1))
        except (AppendRejectedError, AppendTimeoutError, DisconnectedError) as error:
            if clock() >= deadline_s:
                raise
            _log.warning("Retrying a failed append: %s", error)
            await asyncio.sleep(_RETRY_S)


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


async def _mark_restoring(broker: Broker, identity: str, firsts: Mapping[int, int]) -> int:
    """Create the streams, store a restore marker as the slot map, and return its revision.

    `firsts` has the stream sequence at which each journal begins, with the coordinator's. Only a
    restore with the same `identity` may resume. Raise OccupiedError.
    """
    marker = RESTORING + identity.encode()
    found = await broker.value(SLOT_MAP_SUBJECT)
    if found is not None:
        if found.data != marker:
            raise OccupiedError
        return found.sequence
    await broker.ensure_streams(len(firsts) - 1, firsts)
    for partition, first in firsts.items():
        extent = await broker.extent(journal_stream(partition))
        if extent.byte_count or extent.last != first - 1:
            raise OccupiedError
    return await broker.put(SLOT_MAP_SUBJECT, marker, expected_revision=0)
