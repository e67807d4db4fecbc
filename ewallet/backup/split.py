"""A split: the history of a stopped wallet, followed by one `PartitionSplit` per partition.

    before   partition 0   ─────────────────┬─ split ──▶
    after    partition 1   (inherited)      └─ split ──▶

Nothing is migrated. Each fork has its parent's journal byte for byte, and so its keys, statements
and hash chain. Neon, HBase and Elasticsearch also split by sharing the past. `contracts.slot_map`
numbers the forks.
"""

import shutil
from collections.abc import AsyncIterator, Callable, Mapping
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import permutations
from pathlib import Path
from typing import BinaryIO

from contracts.chain import Tip, advance_tip
from contracts.limits import TIMESTAMP_MS_MAX
from contracts.messages.events import PartitionSplit
from contracts.messages.frames import EVENT_FRAME, EventFrame, Source
from contracts.partitions import COORDINATOR, partition_name, partition_title
from contracts.slot_map import SlotMap
from contracts.subjects import API_KEYS_SUBJECT, journal_stream
from ewallet.backup.continuation import Origin, tail_at
from ewallet.backup.cut import WalletHistory
from ewallet.backup.file import BackupWriter, Header
from ewallet.backup.file_export import take_backup
from ewallet.backup.history import Frame, History, Progress
from ewallet.backup.service.copier import journal_copier
from ewallet.backup.snapshots import advance_writer, journal_messages
from ewallet.backup.stored_cuts import JournalCut
from ewallet.host.split_draft import link_files
from infra.backup.archive import Archive, in_archive_thread
from infra.backup.snapshot_store import SnapshotStore, in_snapshot_thread
from infra.broker.port import Broker
from infra.broker.slot_map import read_cluster_version
from infra.broker.verifier import foreign_journal_error
from infra.runtime.process import FatalError
from infra.runtime.wall_clock import unix_ms
from infra.storage.partition_store import SNAPSHOT
from reader.core.lineage import Cursor
from writer.core.machine import Machine


class PaymentsInFlightError(FatalError):
    """A wallet can't be split, because some of its payments have no outcome yet."""

    def __init__(self, count: int) -> None:
        super().__init__(
            f"The wallet was stopped with payments in flight ({count}), so nothing was changed."
            " Start it without sending it payments, and wait until `ewallet status` shows no"
            " unfinished transfers, which takes seconds. Then stop it and split it again."
        )


@dataclass(frozen=True)
class Split:
    """The split of the wallet in a broker, which it only reads.

    Its methods raise FatalError, such as PaymentsInFlightError, BrokerError or OSError.
    """

    broker: Broker
    slots: SlotMap
    """The slot map after the split."""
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

    async def prepare(self, archive: Archive) -> dict[int, JournalCut]:
        """Store the full parts that an archive lacks, and return the rest. The wallet may run."""
        copying = journal_copier(self.broker, archive, self.former_slots, archive, self.data_dir)
        async with copying as copier:
            return await copier.advance()

    async def origin(self, archive: Archive) -> Origin:
        """Return the stopped wallet as it is after the split. Its past is then in the archive."""
        journals = await self.prepare(archive)
        ends = {number: Cursor(each.tip, each.stream_sequence) for number, each in journals.items()}
        frames = {frame.partition: frame.data for frame in await self.frames(ends)}
        tails = {
            each: await in_archive_thread(tail_at, archive, journals[each], ends[each])
            for each in journals
        }
        return Origin(self.slots, tails, frames, await self._api_keys())

    async def write_backup(self, file: BinaryIO, progress: Progress) -> None:
        """Like `origin`, as a backup file with the whole past. If this raises, discard the file."""
        api_keys = await self._api_keys()
        begun_at = datetime.now(UTC).isoformat(timespec="seconds")
        cluster_version = await read_cluster_version(self.broker)
        header = Header(begun_at, self.slots.partition_count, api_keys, cluster_version)
        await take_backup(SplitHistory(self), BackupWriter(file, header), progress)
        if await self._api_keys() != api_keys:  # `ewallet keys` needs no writer
            raise FatalError(
                "An API key was created or revoked during the split, and the new wallet would lack"
                " that change. The wallet was not split. Run the command again."
            )

    async def frames(self, ends: Mapping[int, Cursor]) -> list[Frame]:
        """Return the frames that follow the journals' ends, in the order of `History.frames`."""
        ends = {partition: end for partition, end in ends.items() if end.stream_sequence}
        if not all(each in ends for each in range(self.former_slots.partition_count)):
            raise FatalError(
                "A partition has never had a leader. Start the wallet once, and retry."
            )
        await self._check_settled(ends)
        # Later than every event, so that no timestamp has a part of the split.
        at_ms = max(self.now_ms(), *(end.tip.at_ms + 1 for end in ends.values()))
        partitions = reversed(range(self.slots.partition_count))
        events = (PartitionSplit(each, self.slots.partition_counts) for each in partitions)
        return [split_frame(event, ends[event.parent].tip, at_ms) for event in events]

    async def _check_settled(self, ends: Mapping[int, Cursor]) -> None:
        """Raise FatalError unless the writers' states have nothing in flight, and agree."""
        partitions = range(self.former_slots.partition_count)
        started = coordinated = 0
        is_busy = False
        sent = dict[tuple[int, int], int]()
        received = dict[tuple[int, int], int]()
        for partition, end in ends.items():
            machine = await self._machine_at(partition, end)
            if not machine.has_all_splits:
                raise foreign_journal_error(partition, end.tip.sequence)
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

    async def _machine_at(self, partition: int, end: Cursor) -> Machine:
        """Load the newest writer's snapshot into the scratch folder, and replay the rest."""
        stream = journal_stream(partition)
        last = end.stream_sequence
        folder = self.scratch / f"{partition_name(partition)}-writer"
        shutil.rmtree(self.scratch, ignore_errors=True)  # an interrupted split may have left it
        try:
            if local := self._local_history(partition):
                link_files(local, folder)
            elif self.snapshots:
                journal = (await self.broker.extent(stream)).archived_as
                await in_snapshot_thread(self.snapshots.fetch, journal, "writer", folder, last)
            messages = journal_messages(self.broker, partition)
            return await advance_writer(
                folder, partition, self.former_slots, messages, end.tip, last
            )
        finally:
            shutil.rmtree(self.scratch, ignore_errors=True)

    def _local_history(self, partition: int) -> Path | None:
        """Return the history folder of the writer that took the latest snapshot."""
        if self.data_dir is None:
            return None
        name = partition_name(partition)
        found = self.data_dir.glob(f"history/{name}-*/{SNAPSHOT}")
        writers = [path for path in found if path.parent.name != f"{name}-reader"]
        return max(writers, key=lambda path: path.stat().st_mtime).parent if writers else None

    async def _api_keys(self) -> str:
        keys = await self.broker.value(API_KEYS_SUBJECT)
        return keys.data.decode() if keys else ""


class SplitHistory(History):
    """The history of a stopped wallet, extended by a split."""

    def __init__(self, split: Split) -> None:
        self.partition_count = split.slots.partition_count
        self.complete_ms = TIMESTAMP_MS_MAX
        self._split = split

    async def first_slots(self) -> SlotMap:
        """See History."""
        return SlotMap(self._split.slots.partition_counts[0])

    async def _read(self, progress: Progress) -> AsyncIterator[Frame]:
        split = self._split
        former_count = split.former_slots.partition_count
        stopped = WalletHistory(split.broker, former_count, split.data_dir, close_timeout_s=None)
        async for frame in stopped.frames(progress=progress):
            yield frame
        ends = {each: Cursor(at.tip, at.message.sequence) for each, at in stopped.last.items()}
        for frame in await split.frames(ends):
            self.complete_ms = frame.tip.at_ms - 1
            yield frame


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
