"""Finds the point at which to restore a backup, and the snapshots that go with it.

    snapshot ·········· --until ·········· next snapshot, or the cut
        └───────────── is read and verified ────────┘

Journal parts are not authenticated. A frame in one counts only once its hash chain has reached a
tip that the secret vouches for.
"""

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from pathlib import Path

from contracts.chain import genesis
from contracts.messages.frames import frame_hash
from contracts.partitions import all_partitions
from contracts.slot_map import SlotMap
from contracts.subjects import journal_stream
from ewallet.backup.history import IncompleteHistoryError, check_begun
from ewallet.backup.restore import Origin, Tail, tail_at
from ewallet.backup.snapshots import links_between, roles_of, stored_messages
from ewallet.backup.stored_cuts import Cut, JournalCut
from infra.backup.archive import Archive, in_archive_thread
from infra.backup.locations import Location
from infra.backup.snapshot_store import Manifest, Role, SnapshotStore, in_snapshot_thread
from infra.broker.port import Broker
from infra.storage.partition_store import history_folder
from reader.core.lineage import Cursor


async def origin_at(
    location: Location, cut: Cut, snapshots: SnapshotStore | None, until_ms: int | None = None
) -> Origin:
    """Return the wallet as it was at a stored cut with its split, or at an earlier timestamp.

    This only reads: without `snapshots`, all journals to find a timestamp. Raise FatalError if the
    backup has no consistent state at that time, BrokerError or OSError.
    """
    slots = cut.slots
    ends = {number: Cursor(each.tip, each.stream_sequence) for number, each in cut.journals.items()}
    if until_ms is not None:
        ends = await _ends_at(location, cut, snapshots, until_ms)
        # Until a split, its first fork has the same frames as partition 0.
        while slots.former_counts and ends[slots.former_counts[-1]].tip == ends[0].tip:
            slots = SlotMap.of(slots.former_counts)
    tails = {
        each: await in_archive_thread(tail_at, Archive(location), cut.journals[each], ends[each])
        for each in all_partitions(slots.partition_count)
    }
    if cut.split and until_ms is None:
        return Origin(cut.split.slots, tails, cut.split.frames, cut.split.api_keys)
    return Origin(slots, tails)


async def _ends_at(
    location: Location, cut: Cut, snapshots: SnapshotStore | None, until_ms: int
) -> dict[int, Cursor]:
    """Return each journal's last frame at or before a timestamp."""
    if until_ms > cut.complete_ms:
        raise IncompleteHistoryError(until_ms, cut.complete_ms)
    first_ms = cut.complete_ms
    ends = {}
    for partition, journal in cut.journals.items():
        manifests: Sequence[Manifest] = ()
        if snapshots:
            manifests = await in_snapshot_thread(
                snapshots.manifests, journal.name, "writer", journal.stream_sequence
            )
        start, end = _around(until_ms, journal, manifests)
        if start:
            first_ms = min(first_ms, start.tip.at_ms)
        ends[partition] = start or Cursor(genesis(cut.slots.ancestor_of(partition)), 0)
        messages = stored_messages(location, journal)
        async for link in links_between(partition, messages, ends[partition], end):
            first_ms = min(first_ms, link.tip.at_ms)
            if link.tip.at_ms <= until_ms:
                ends[partition] = Cursor(link.tip, link.message.sequence)
    check_begun(until_ms, first_ms)
    return ends


def _around(
    until_ms: int, journal: JournalCut, manifests: Sequence[Manifest]
) -> tuple[Cursor | None, Cursor]:
    """Return the nearest authenticated frames around a time. `manifests` are newest first."""
    end = Cursor(journal.tip, journal.stream_sequence)
    if journal.stream_sequence and journal.tip.at_ms <= until_ms:
        return end, end
    for manifest in manifests:
        cursor = Cursor(manifest.tip, manifest.stream_sequence)
        if manifest.tip.at_ms <= until_ms:
            return cursor, end
        # A forged lineage could name another branch as an ancestor, such as a rehearsal's.
        if manifest.journal == journal.name:
            end = cursor
    return None, end


async def hand_over_snapshots(
    broker: Broker, origin: Origin, source: SnapshotStore, target: SnapshotStore | Path
) -> list[int]:
    """Put the newest usable snapshots into the new wallet's backup, or into its data folder.

    Call it within `continuing`. Return the partitions that lack one. Raise OSError or BrokerError.
    """
    lacking = set()
    for partition in origin.partitions:
        tail = origin.tail_of(partition)
        for role in roles_of(partition):
            async with aclosing(_usable(broker, source, partition, tail, role)) as manifests:
                async for manifest in manifests:
                    if await in_snapshot_thread(_hand_over, manifest, partition, source, target):
                        break
                else:
                    lacking.add(partition)
    return sorted(lacking)


async def _usable(
    broker: Broker, source: SnapshotStore, partition: int, tail: Tail, role: Role
) -> AsyncGenerator[Manifest, None]:
    for manifest in await in_snapshot_thread(source.manifests, tail.journal, role, tail.last):
        message = await broker.stored_message(journal_stream(partition), manifest.stream_sequence)
        if message is not None and frame_hash(message.data) == manifest.tip.hash:
            yield manifest


def _hand_over(
    manifest: Manifest, partition: int, source: SnapshotStore, target: SnapshotStore | Path
) -> bool:
    if isinstance(target, Path):
        return source.download(manifest, history_folder(target, partition, manifest.role))
    if target.location != source.location:
        source.copy(manifest, target)
    return True
