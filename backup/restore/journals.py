"""New journals that continue old ones: the one operation behind a restore and a split.

See docs/design/backup.md.

    old journal   │ part │ part │ tail ·······x│
    new journal     inherited   │ tail ·······x│      in the archive
                                              x ···   in NATS, at its old stream sequence

The frame x is the `Origin`, at which the new wallet begins. Stream sequences stay the same, so
snapshots of the old journals stay valid. A caller takes these steps:

    timelines_to_supersede, check_stopped, check_vacant     may reject the restore; write nothing
    async with continuing(...):                             creates the journals
        claim_location, hand_over_base                      prepare the new wallet's backup

Three rules make that safe, and a new step must keep them:

1. No step changes the old journals.
2. Every step is idempotent, because an interrupted restore is resumed by running all of it again.
3. Until the block ends, a marker stands in for the slot map. No service starts without the slot
   map, so none can see a wallet that is half restored.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager
from hashlib import sha256
from typing import Final

import msgspec

from backup.base import record_base
from backup.history.activity import is_running
from backup.history.stored_cuts import Cut
from backup.restore.origin import FirstMessage, Origin, Tail, check_past
from contracts.limits import FRAME_BYTES_MAX
from contracts.partitions import partition_title
from contracts.subjects import API_KEYS_SUBJECT, SLOT_MAP_SUBJECT, journal_stream, journal_subject
from contracts.versions import RELEASE
from infra.backup.archive import Archive, copy_past, in_archive_thread
from infra.backup.base import Base, journal_base
from infra.backup.lineage import Parent
from infra.backup.locations import Location
from infra.backup.snapshot_store import SnapshotStore, in_snapshot_thread
from infra.backup.succession import claim, superseded_by, superseded_by_split
from infra.backup.timeline import timelines, timelines_with_cuts
from infra.broker.authentication import infer_authentication, record_authentication
from infra.broker.port import (
    AppendRejectedError,
    AppendTimeoutError,
    Broker,
    DisconnectedError,
)
from infra.broker.restore_record import store_restore_record
from infra.broker.slot_map import RESTORING, encode_slot_map
from infra.recovery.backup_check import wallet_timeline
from infra.runtime.process import FatalError

_log = logging.getLogger(__name__)

_APPEND_RETRY_S: Final = 0.5
_APPEND_STALL_S_MAX: Final = 30.0
"""How long appends may keep failing. It outlasts an election."""


class OccupiedError(FatalError):
    """The broker is neither empty nor left by an interruption of the same restore."""

    def __init__(self) -> None:
        super().__init__(
            "There is a wallet already, or a part of another backup or point in time. Nothing was"
            " changed. Restore into a new data folder, or into empty NATS servers."
        )


# --- before the first write ---


def timelines_to_supersede(
    location: Location, split_parent: str | None, *, may_supersede: bool
) -> list[str]:
    """Return the timelines that a new wallet in a location replaces. Blocks.

    A timeline is one wallet's backup in the location (`infra.backup.succession`). `split_parent` is
    the timeline whose split the new wallet completes, if any. Raise FatalError if the new wallet
    would stop any other wallet, unless the operator has said that it `may_supersede`.
    """
    owners = timelines_with_cuts(location)
    if split_parent in owners:
        # A split needs no consent to replace its own parent, unless another wallet already has.
        has_successor = any(split_parent in superseded_by(location, each, None) for each in owners)
        if not has_successor:
            return superseded_by_split(location, split_parent)
    if owners and not may_supersede:
        raise FatalError(
            f"The new wallet would stop the wallet of {location} for good, even if that one has"
            " payments that its backup lacks. Nothing was changed. To replace that wallet, stop it,"
            ' and add --supersede. To rehearse, see "Restore" in docs/operate/backup.md.'
        )
    return timelines(location)


async def check_stopped(location: Location, superseded: Collection[str]) -> None:
    """Raise FatalError if the wallet of one of these timelines is running."""
    if await is_running(location, superseded):
        raise FatalError(
            f"The wallet of {location} is still running, and the new one would replace it."
            " Nothing was changed. Stop it and its backup service first. For a rehearsal, unset"
            " EWALLET_BACKUP or name another."
        )


async def check_vacant(broker: Broker) -> None:
    """Raise FatalError unless a broker can take a new wallet, with frames of any size.

    That is OccupiedError if it has a wallet already. `continuing` makes the exact check.
    """
    if not broker.takes_full_frames:
        raise FatalError(
            f"NATS's max_payload is below {FRAME_BYTES_MAX} bytes, which a journal's frames may"
            " need. Nothing was changed. Generate its configuration with `ewallet cluster-config`,"
            " and restart the servers."
        )
    slot_map = await broker.value(SLOT_MAP_SUBJECT)
    if slot_map is not None and not slot_map.data.startswith(RESTORING):
        raise OccupiedError


# --- the new journals ---


@asynccontextmanager
async def continuing(
    broker: Broker, origin: Origin, source: Archive, archive: Archive, base: Base | None = None
) -> AsyncIterator[None]:
    """Create a wallet in an empty broker. Services may start once the block has ended.

    `source` has the old journals' parts, and `archive` is the new wallet's. Parts are copied only
    where the two differ. With a `base`, the past begins there, and the block must call
    `hand_over_base`.

    Raise FatalError if the broker holds other data. After a BrokerError, OSError or crash, calling
    again with the same origin resumes.
    """
    await check_past(source, origin, base)
    marker_revision = await _mark_restoring(broker, origin)

    await _copy_parts(origin, source, archive.location, base)
    for partition in origin.partitions:
        first = origin.first_in_nats(partition)
        if first.frame is None:
            continue
        await _append_first_frame(broker, partition, first.sequence, first.frame)
        await _begin_archive(broker, archive, partition, first, origin.tail_of(partition))

    yield

    # The slot map commits the restore, so it is stored last. This release has written the new
    # journals, whatever version the old wallet had turned on.
    if origin.api_keys:
        await broker.put(API_KEYS_SUBJECT, origin.api_keys.encode())
    elif origin.has_authentication:
        await record_authentication(broker)
    elif origin.has_authentication is None:
        await infer_authentication(broker, origin.slots.partition_count)
    if origin.restore:
        await store_restore_record(broker, origin.restore)
    slot_map = encode_slot_map(origin.slots, RELEASE)
    await broker.put(SLOT_MAP_SUBJECT, slot_map, expected_revision=marker_revision)


async def _mark_restoring(broker: Broker, origin: Origin) -> int:
    """Create the empty streams, store a marker in place of the slot map, and return its revision.

    The marker has the hash of the origin, so only the same restore may resume. Raise OccupiedError
    if the broker holds a wallet, or a different restore.
    """
    marker = RESTORING + sha256(msgspec.msgpack.encode(origin)).hexdigest().encode()
    stored = await broker.value(SLOT_MAP_SUBJECT)
    if stored is not None:
        if stored.data != marker:
            raise OccupiedError
        return stored.sequence

    first_sequences = {
        partition: origin.first_in_nats(partition).sequence for partition in origin.partitions
    }
    await broker.ensure_streams(origin.slots.partition_count, first_sequences)
    # A stream that already existed is left as it is, so it may have messages or begin elsewhere.
    for partition, first_sequence in first_sequences.items():
        extent = await broker.extent(journal_stream(partition))
        if extent.byte_count > 0 or extent.last != first_sequence - 1:
            raise OccupiedError
    return await broker.put(SLOT_MAP_SUBJECT, marker, expected_revision=0)


async def _copy_parts(origin: Origin, source: Archive, target: Location, base: Base | None) -> None:
    """Copy the parts before each tail that the new wallet's location lacks."""
    clock = asyncio.get_running_loop().time
    began_s = clock()
    byte_count = 0
    for partition, tail in origin.tails.items():
        oldest = journal_base(base, partition).first_part
        byte_count += await in_archive_thread(
            copy_past, source, target, tail.journal, oldest, tail.first
        )
    if byte_count:
        _log.info("journal parts: copied %s bytes in %.2f s", byte_count, clock() - began_s)


async def _append_first_frame(broker: Broker, partition: int, sequence: int, frame: bytes) -> None:
    """Store a frame at a stream sequence, unless an earlier attempt has. Retry through an election.

    The append is conditional, so a copy that arrives late does no harm.
    """
    stream = journal_stream(partition)
    subject = journal_subject(partition)
    clock = asyncio.get_running_loop().time
    deadline_s = clock() + _APPEND_STALL_S_MAX
    while await broker.last_sequence(stream) < sequence:
        try:
            acknowledged = await broker.append(subject, frame, expected_last_sequence=sequence - 1)
            await acknowledged
        except (AppendRejectedError, AppendTimeoutError, DisconnectedError) as error:
            if clock() >= deadline_s:
                raise
            _log.warning("Retrying a failed append: %s", error)
            await asyncio.sleep(_APPEND_RETRY_S)


async def _begin_archive(
    broker: Broker, archive: Archive, partition: int, first: FirstMessage, tail: Tail
) -> None:
    """Read a new journal's frame back, and store the journal's lineage and its first part."""
    stream = journal_stream(partition)
    extent = await broker.extent(stream)
    stored = await broker.stored_message(stream, first.sequence)
    if stored is None or stored.data != first.frame or extent.last > first.sequence:
        raise FatalError(
            f"{partition_title(partition)}: the stored journal differs from the backup. No service"
            " will start on it. Delete the data of the NATS servers, and restore again."
        )
    if first.sequence == 1:  # NATS has the whole journal, so there is nothing to inherit
        return

    # The new journal inherits the parts before the tail, from the old one or from its ancestors.
    parent = Parent(tail.journal, last_shared=tail.last, first_own=tail.first)
    ancestors = await in_archive_thread(archive.lineage, tail.journal)
    lineage = [parent, *(ancestor.before(parent) for ancestor in ancestors)]

    # The first own part is the tail through the frame in NATS. Consumers cross from the archive to
    # NATS at that frame, so the part takes it from NATS, with its new timestamp.
    before_nats = [message for message in tail.messages if message.sequence < first.sequence]
    part = [*before_nats, stored.without_note()]
    await in_archive_thread(archive.begin, extent.archived_as, lineage, part)


# --- within `continuing` ---


async def claim_location(
    broker: Broker,
    location: Location,
    secret: str,
    superseded: Collection[str],
    source: Cut | None = None,
) -> None:
    """Make the new wallet the successor of some timelines.

    `source` is the cut that was restored, or None for a backup file. The claim records the length
    of that cut, so the new wallet won't start if the old one has run on since.
    """
    timeline = await wallet_timeline(broker)
    restored_lengths = {source.timeline: source.length} if source else {}
    await in_archive_thread(claim, location, timeline, secret, superseded, restored_lengths)


async def hand_over_base(
    broker: Broker, base: Base | None, source: Archive, archive: Archive, secret: str
) -> None:
    """Let the new wallet's history begin at the old one's base, if that has one."""
    if base is None:
        return
    old_store = SnapshotStore(source.location)
    new_store = SnapshotStore(archive.location)
    for manifest in base.snapshots:
        await in_snapshot_thread(old_store.copy, manifest, new_store)
    await record_base(broker, archive, base, secret)
