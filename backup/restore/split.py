"""A split: the last cut of a stopped wallet, followed by one `PartitionSplit` per partition.

    before   partition 0   ─────────────────┬─ split ──▶
    after    partition 1   (inherited)      └─ split ──▶

Nothing is migrated. Each fork has its parent's journal byte for byte, and so its keys, statements
and hash chain. Neon, HBase and Elasticsearch also split by sharing the past. `contracts.slot_map`
numbers the forks.
"""

import shutil
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from itertools import permutations
from pathlib import Path

from backup.history.snapshots import advance_writer, snapshot_cursor, wallet_messages
from backup.history.source import Frame
from backup.history.stored_cuts import Cut, SplitPlan, base_of, read_cut
from backup.service.cut_writer import CutWriter, check_may_store
from backup.service.limits import CutLimits
from backup.service.refill import refill
from contracts.chain import Tip, advance_tip
from contracts.messages.events import PartitionSplit
from contracts.messages.frames import EVENT_FRAME, EventFrame, Source
from contracts.partitions import COORDINATOR, partition_name, partition_title
from contracts.slot_map import SlotMap
from contracts.subjects import journal_stream
from infra.backup.archive import Archive, in_archive_thread
from infra.backup.base import Base, JournalBase, journal_base
from infra.backup.snapshot_store import SnapshotStore, in_snapshot_thread
from infra.broker.port import Broker
from infra.broker.verifier import foreign_journal_error
from infra.recovery.backup_check import holes_message
from infra.runtime.process import FatalError
from infra.runtime.wall_clock import unix_ms
from infra.storage.folders import link_files
from infra.storage.partition_store import SNAPSHOT
from infra.storage.paths import exists, find_paths
from reader.core.lineage import Cursor
from writer.core.machine import Machine
from writer.service.movable_clock import journal_behind_ms


class PaymentsInFlightError(FatalError):
    """A wallet can't be split, because some of its payments have no outcome yet."""

    def __init__(self, count: int) -> None:
        super().__init__(
            f"The wallet was stopped with payments in flight ({count}), so nothing was changed."
            " Run it without clients for a few seconds, until `ewallet status` shows no unfinished"
            " transfers. Then stop it and split it again."
        )


class WriterRunningError(FatalError):
    """A wallet can't be split, because it has not been stopped."""

    def __init__(self) -> None:
        super().__init__(
            "A writer is running, and the new wallet would lack its payments. Stop the proxies,"
            " then all writers, and run the command again."
        )


@dataclass(frozen=True)
class Split:
    """The split of the wallet in a broker. It only reads that, and adds to the backup.

    Its methods raise FatalError if the wallet can't be split, for example with payments in flight.
    They raise BrokerError or OSError if NATS, the disk or the backup fails.
    """

    broker: Broker
    slots: SlotMap
    """The slot map after the split. The present one only renews the journals."""
    scratch: Path
    """A folder for one writer's files, which the split creates and deletes."""
    data_dir: Path | None = None
    """The data folder of a writer, for its snapshots and high-water marks."""
    snapshots: SnapshotStore | None = None
    """Has the snapshots that `data_dir` lacks. Without either, the journals are replayed."""
    now_ms: Callable[[], int] = unix_ms

    @property
    def former_slots(self) -> SlotMap:
        """The slot map before the split."""
        return SlotMap.of(self.slots.former_counts)

    async def store(self, archive: Archive, secret: str) -> Cut:
        """Bring the stopped wallet's backup up to date, and return its last cut, with the split."""
        location = archive.location
        journal = (await self.broker.extent(journal_stream(0))).archived_as
        await in_archive_thread(check_may_store, location, journal, secret)
        limits = CutLimits(part_bytes=archive.part_bytes)
        cuts = CutWriter(
            self.broker,
            location,
            secret,
            archive=archive,
            data_dir=self.data_dir,
            limits=limits,
            now_ms=self.now_ms,
        )
        async with cuts:
            last = await cuts.catch_up()
            if holes := await refill(self.broker, archive, last, secret):
                raise FatalError(f"The wallet was not split. {holes_message(location, holes)}")
            base = await in_archive_thread(base_of, location, last, secret)
            ends = {n: Cursor(each.tip, each.stream_sequence) for n, each in last.journals.items()}
            is_renewal = self.slots == last.slots
            frames = [] if is_renewal else await self.frames(ends, base)
            by_partition = {each.partition: each.data for each in frames}
            cuts.plan(SplitPlan(self.slots, by_partition))
            await cuts.catch_up()
        cut = await in_archive_thread(read_cut, location, last.timeline, secret)
        if cut.split is None:
            raise WriterRunningError
        return cut

    async def frames(self, ends: Mapping[int, Cursor], base: Base | None = None) -> list[Frame]:
        """Return the frames that follow the journals' ends, in the order of `History.frames`."""
        ends = {partition: end for partition, end in ends.items() if end.stream_sequence}
        if not all(each in ends for each in range(self.former_slots.partition_count)):
            raise FatalError(
                "A partition has never had a leader. Start the wallet once, and retry."
            )
        behind_ms = await self._check_settled(ends, base)
        # Later than every event, so that no timestamp has a part of the split.
        at_ms = max(self.now_ms() - behind_ms, *(end.tip.at_ms + 1 for end in ends.values()))
        partitions = reversed(range(self.slots.partition_count))
        events = (PartitionSplit(each, self.slots.partition_counts) for each in partitions)
        return [split_frame(event, ends[event.parent].tip, at_ms) for event in events]

    async def _check_settled(self, ends: Mapping[int, Cursor], base: Base | None) -> int:
        """Raise FatalError unless the writers' states have nothing in flight, and agree.

        Return how far the wallet's clock is behind the real time, in ms: 0 except in a test wallet.
        """
        distances_ms = []
        partitions = range(self.former_slots.partition_count)
        started = coordinated = 0
        is_busy = False
        sent = dict[tuple[int, int], int]()
        received = dict[tuple[int, int], int]()
        for partition, end in ends.items():
            machine = await self._machine_at(partition, end, journal_base(base, partition))
            if not machine.has_all_splits:
                raise foreign_journal_error(partition, end.tip.sequence)
            if machine.is_test_wallet:
                last = end.stream_sequence
                distances_ms.append(await journal_behind_ms(self.broker, partition, machine, last))
            if partition == COORDINATOR:
                coordinated = machine.rules.unfinished_count
                continue
            started += machine.partition.unfinished_count
            is_busy |= machine.partition.is_busy
            for other in partitions:
                sent[partition, other] = machine.partition.outboxes.next_offset(other)
                received[other, partition] = machine.partition.inboxes.next_offset(other)
        if is_busy or coordinated:
            raise PaymentsInFlightError(max(started, coordinated, 1))
        for pair in permutations(partitions, 2):
            if sent[pair] != received[pair]:
                sender, receiver = map(partition_title, pair)
                raise FatalError(
                    f"The journals contradict each other. {sender} settled {sent[pair]} transfers"
                    f" to {receiver}, but {received[pair]} were received. The wallet was not split."
                    " Check the NATS servers and retry; if the error persists, keep a copy of its"
                    " data."
                )
        return max(0, min(distances_ms, default=0))

    async def _machine_at(self, partition: int, end: Cursor, start: JournalBase) -> Machine:
        """Load the newest writer's snapshot into the scratch folder, and replay the rest."""
        stream = journal_stream(partition)
        last = end.stream_sequence
        folder = self.scratch / f"{partition_name(partition)}-writer"
        if exists(self.scratch):  # an interrupted split has left it
            shutil.rmtree(self.scratch)
        try:
            if local := self._local_history(partition):
                link_files(local, folder)
            if self.snapshots and not (local and await self._reaches(folder, partition, start)):
                journal = (await self.broker.extent(stream)).archived_as
                manifests = await in_snapshot_thread(
                    self.snapshots.manifests, journal, "writer", last, start.snapshot("writer")
                )
                await in_snapshot_thread(self.snapshots.fetch, manifests, folder)
            messages = wallet_messages(self.broker, partition)
            return await advance_writer(
                folder, partition, self.former_slots, messages, end.tip, last
            )
        finally:
            with suppress(OSError):  # a leftover only wastes space
                shutil.rmtree(self.scratch)

    async def _reaches(self, folder: Path, partition: int, start: JournalBase) -> bool:
        """Return whether a folder's snapshot is at or after the base, so a replay can follow."""
        if not start.stream_sequence:
            return True
        cursor = await in_snapshot_thread(
            snapshot_cursor, folder, "writer", partition, self.former_slots
        )
        return cursor.stream_sequence >= start.stream_sequence

    def _local_history(self, partition: int) -> Path | None:
        """Return the history folder of the writer that took the latest snapshot."""
        if self.data_dir is None:
            return None
        name = partition_name(partition)
        found = find_paths(self.data_dir / "history", f"{name}-*/{SNAPSHOT}")
        writers = [path for path in found if path.parent.name != f"{name}-reader"]
        return max(writers, key=lambda path: path.stat().st_mtime).parent if writers else None


def split_frame(event: PartitionSplit, parent_tip: Tip, at_ms: int) -> Frame:
    """Return the frame that records a split in one journal."""
    frame = EventFrame(
        epoch=parent_tip.epoch,
        first_sequence=parent_tip.sequence + 1,
        prev_hash=parent_tip.hash,
        command_sequence=0,
        sources=[Source("", 0, at_ms, 1)],
        events=[event],
    )
    data = EVENT_FRAME.encode(frame)
    return Frame(event.partition, advance_tip(parent_tip, frame, data), frame, data)
