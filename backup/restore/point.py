"""Finds the point at which to restore a backup, and the snapshots that go with it.

    snapshot ·········· --until ·········· next snapshot, or the cut
        └───────────── is read and verified ────────┘

Journal parts are not authenticated. A frame in one counts only once its hash chain has reached a
tip that the secret vouches for.
"""

from collections.abc import Sequence
from pathlib import Path

from backup.base import BaseDraft
from backup.history.snapshots import links_between, roles_of, stored_messages
from backup.history.source import IncompleteHistoryError, check_begun
from backup.history.stored_cuts import Cut, JournalCut
from backup.restore.origin import Origin, tail_at
from contracts.chain import genesis, tip_after
from contracts.messages.frames import frame_hash
from contracts.partitions import all_partitions, partition_title
from contracts.slot_map import SlotMap
from contracts.subjects import journal_stream
from infra.backup.archive import Archive, in_archive_thread
from infra.backup.base import Base, journal_base
from infra.backup.inventory import Hole
from infra.backup.locations import Location
from infra.backup.snapshot_store import Manifest, SnapshotStore, in_snapshot_thread
from infra.broker.port import Broker
from infra.runtime.process import FatalError
from infra.storage.partition_store import history_folder
from reader.core.lineage import Cursor


async def origin_at(
    location: Location,
    cut: Cut,
    snapshots: SnapshotStore | None,
    until_ms: int | None = None,
    base: Base | None = None,
) -> Origin:
    """Return the wallet as it was at a stored cut with its split, or at an earlier timestamp.

    This only reads: without `snapshots`, all journals to find a timestamp. Raise FatalError if the
    backup has no consistent state at that time, and BrokerError or OSError if the backup can't be
    read.
    """
    slots = cut.slots
    ends = {number: Cursor(each.tip, each.stream_sequence) for number, each in cut.journals.items()}
    if until_ms is not None:
        ends = await _ends_at(location, cut, snapshots, until_ms, base)
        # Until a split, its first fork has the same frames as partition 0.
        while slots.former_counts and ends[slots.former_counts[-1]].tip == ends[0].tip:
            slots = SlotMap.of(slots.former_counts)
    tails = {
        each: await in_archive_thread(tail_at, Archive(location), cut.journals[each], ends[each])
        for each in all_partitions(slots.partition_count)
    }
    if cut.split and until_ms is None:
        split = cut.split
        return Origin(
            split.slots, tails, split.frames, split.api_keys, cut.has_authentication, cut.restore
        )
    return Origin(slots, tails, has_authentication=cut.has_authentication)


async def _ends_at(
    location: Location, cut: Cut, snapshots: SnapshotStore | None, until_ms: int, base: Base | None
) -> dict[int, Cursor]:
    """Return each journal's last frame at or before a timestamp."""
    if until_ms > cut.complete_ms:
        raise IncompleteHistoryError(until_ms, cut.complete_ms)
    if base:
        check_begun(until_ms, base.at_ms)
    first_ms = cut.complete_ms
    ends = {}
    for partition, journal in cut.journals.items():
        oldest = journal_base(base, partition).snapshot("writer")
        manifests: Sequence[Manifest] = [oldest] if oldest else ()
        if snapshots:
            manifests = await in_snapshot_thread(
                snapshots.manifests, journal.name, "writer", journal.stream_sequence, oldest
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


async def draft_base(  # noqa: PLR0917
    cut: Cut,
    origin: Origin,
    holes: Sequence[Hole],
    base: Base | None,
    snapshots: SnapshotStore | None,
    scratch: Path,
) -> BaseDraft:
    """Build a base at the origin, for a backup with holes before it. This writes only `scratch`.

    `base` is the one that the backup has. Raise FatalError if no snapshot follows a hole, and the
    errors of `BaseDraft.advance`.
    """
    slots = SlotMap.of(origin.slots.former_counts) if origin.split_frames else origin.slots
    if snapshots is None:
        raise _no_snapshot_error(holes[0].partition)
    draft = BaseDraft(scratch, slots)
    for partition, tail in origin.tails.items():
        start = journal_base(base, partition)
        after_holes = [
            each.next_part for each in holes if each.partition == partition and each.is_part
        ]
        first_part = max([start.first_part, *after_holes])
        for role in roles_of(partition):
            manifests = await in_snapshot_thread(
                snapshots.manifests, tail.journal, role, tail.last, start.snapshot(role)
            )
            usable = [each for each in manifests if each.stream_sequence >= first_part]
            folder = draft.folder(partition, role)
            fetched = await in_snapshot_thread(snapshots.fetch, usable, folder)
            if fetched is None and first_part > 1:
                raise _no_snapshot_error(partition)
        draft.add(partition, tail.journal, first_part)
    ends = {
        partition: Cursor(tip_after(tail.messages[-1].data), tail.last)
        for partition, tail in origin.tails.items()
        if tail.messages
    }
    await draft.advance(ends, lambda each: stored_messages(snapshots.location, cut.journals[each]))
    return draft


def _no_snapshot_error(partition: int) -> FatalError:
    return FatalError(
        f"{partition_title(partition)} has no authentic snapshot after the lost part, so no wallet"
        " can start from this backup. Nothing was changed. Find that part in a copy, or see"
        ' "If the restore stops" in docs/operate/backup.md.'
    )


async def hand_over_snapshots(
    broker: Broker,
    origin: Origin,
    source: SnapshotStore,
    target: SnapshotStore | Path,
    base: Base | None = None,
    *,
    keeps_location: bool = False,
) -> list[int]:
    """Put the newest usable snapshots into the new wallet's backup, or into its data folder.

    Call it within `continuing`. Return the partitions that lack one, even in the `base`. Raise
    OSError if a snapshot can't be copied, and BrokerError if a journal can't be read.

    If the new wallet `keeps_location` of the old one, a reader's data folder gets only the state.
    The reader downloads its history from there while it serves.
    """
    lacking = set()
    for partition in origin.partitions:
        tail = origin.tail_of(partition)
        base_sequence = journal_base(base, partition).stream_sequence
        for role in roles_of(partition):
            found = await in_snapshot_thread(source.manifests, tail.journal, role, tail.last)
            for manifest in found:
                if manifest.stream_sequence <= base_sequence:
                    continue
                if not await _is_in_journal(broker, partition, manifest):
                    continue
                only_state = keeps_location and role == "reader"
                if await in_snapshot_thread(
                    _hand_over, manifest, partition, source, target, only_state=only_state
                ):
                    break
            else:
                if not base_sequence:
                    lacking.add(partition)
    return sorted(lacking)


async def _is_in_journal(broker: Broker, partition: int, manifest: Manifest) -> bool:
    message = await broker.stored_message(journal_stream(partition), manifest.stream_sequence)
    return message is not None and frame_hash(message.data) == manifest.tip.hash


def _hand_over(
    manifest: Manifest,
    partition: int,
    source: SnapshotStore,
    target: SnapshotStore | Path,
    *,
    only_state: bool,
) -> bool:
    if isinstance(target, Path):
        download = source.download_state if only_state else source.download
        return download(manifest, history_folder(target, partition, manifest.role))
    if target.location != source.location:
        source.copy(manifest, target)
    return True
