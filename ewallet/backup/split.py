"""A split, as a history: that of a stopped wallet, followed by one `PartitionSplit` per partition.

    before   partition 0   ─────────────────┬─ split ──▶
    after    partition 1   (a copy)         └─ split ──▶

Nothing is migrated. A backup of this history, once restored, is the wallet with more partitions:
each fork has its parent's journal byte for byte, and so its keys, statements and hash chain. Neon,
HBase and Elasticsearch also split by sharing the past. `contracts.slot_map` numbers the forks.
"""

from collections.abc import AsyncIterator, Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import BinaryIO

from contracts.chain import Tip, advance_tip
from contracts.identifiers import IdempotencyKey
from contracts.limits import TIMESTAMP_MS_MAX
from contracts.messages.events import (
    CoordinationBegun,
    CoordinationTimedOut,
    PartitionSplit,
    StepResponseRecorded,
    TransactionBegun,
    TransactionFinished,
    TransferFinished,
    TransferStarted,
)
from contracts.messages.frames import EVENT_FRAME, EventFrame, Source
from contracts.protocols import PROTOCOLS
from contracts.protocols.lifecycle import Phase, Protocol
from contracts.slot_map import SlotMap
from contracts.subjects import API_KEYS_SUBJECT
from ewallet.backup.backup import take_backup
from ewallet.backup.cut import WalletHistory
from ewallet.backup.file import BackupWriter, Header
from ewallet.backup.history import Frame, History, Progress
from ewallet.backup.outboxes import Outboxes
from infra.broker.port import Broker
from infra.broker.slot_map import read_cluster_version
from infra.runtime.process import FatalError
from infra.runtime.wall_clock import unix_ms


class PaymentsInFlightError(FatalError):
    """A wallet can't be split, because some of its payments have no outcome yet."""

    def __init__(self, count: int) -> None:
        super().__init__(
            f"The wallet was stopped with payments in flight ({count}), so nothing was changed."
            " Start it without sending it payments, and wait until `ewallet status` shows no"
            " unfinished transfers, which takes seconds. Then stop it and split it again."
        )


async def write_split_backup(
    broker: Broker, slots: SlotMap, data_dir: Path | None, file: BinaryIO, progress: Progress
) -> None:
    """Write the backup of a stopped wallet as it is after a split into `slots`, with its API keys.

    See `WalletHistory` for `data_dir`. If this raises, discard the file.
    """
    keys = await broker.value(API_KEYS_SUBJECT)
    begun_at = datetime.now(UTC).isoformat(timespec="seconds")
    api_keys = keys.data.decode() if keys else ""
    header = Header(begun_at, slots.partition_count, api_keys, await read_cluster_version(broker))
    stopped = WalletHistory(broker, slots.former_counts[-1], data_dir, close_timeout_s=None)
    await take_backup(SplitHistory(stopped, slots), BackupWriter(file, header), progress)
    if await broker.value(API_KEYS_SUBJECT) != keys:  # `ewallet keys` needs no writer
        raise FatalError(
            "An API key was created or revoked during the split, and the new wallet would lack that"
            " change. The wallet was not split. Run the command again."
        )


class SplitHistory(History):
    """The history of a stopped wallet, extended by a split.

    Reading it raises PaymentsInFlightError or FatalError if the wallet can't be split.
    """

    def __init__(
        self, stopped: History, slots: SlotMap, now_ms: Callable[[], int] = unix_ms
    ) -> None:
        """`slots` is the wallet's slot map after the split."""
        self.partition_count = slots.partition_count
        self.complete_ms = TIMESTAMP_MS_MAX
        self._stopped = stopped
        self._slots = slots
        self._now_ms = now_ms

    async def first_slots(self) -> SlotMap:
        """See History."""
        return await self._stopped.first_slots()

    async def _read(self, progress: Progress) -> AsyncIterator[Frame]:
        in_flight = _InFlight()
        async for frame in self._stopped.frames(progress=progress):
            in_flight.add(frame)
            yield frame
        if in_flight.count:
            raise PaymentsInFlightError(in_flight.count)
        tips = self._stopped.tips
        if not all(tips[each].sequence for each in range(self._stopped.partition_count)):
            raise FatalError(
                "A partition has never had a leader. Start the wallet once, and retry."
            )
        # Later than every event, so that no timestamp has a part of the split.
        at_ms = max(self._now_ms(), *(tip.at_ms + 1 for tip in tips.values()))
        self.complete_ms = at_ms - 1
        for partition in reversed(range(self.partition_count)):
            event = PartitionSplit(partition, self._slots.partition_counts)
            yield split_frame(event, tips[event.parent], at_ms)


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


class _InFlight:
    """The payments of a history that some partition, or the coordinator, has yet to finish.

    A transaction finishes after all its shares, and the coordinator after both branches.
    """

    def __init__(self) -> None:
        self._outboxes = Outboxes()
        self._started: set[IdempotencyKey] = set()
        self._coordinated: dict[IdempotencyKey, tuple[Protocol, Phase]] = {}

    @property
    def count(self) -> int:
        return self._outboxes.unsettled_count + len(self._started.union(self._coordinated))

    def add(self, frame: Frame) -> None:
        self._outboxes.add(frame.partition, frame.content)
        for event in frame.content.events if isinstance(frame.content, EventFrame) else ():
            match event:
                case TransferStarted() | TransactionBegun():
                    self._started.add((event.from_account_id, event.transaction_id))
                case TransferFinished() | TransactionFinished():
                    self._started.discard((event.from_account_id, event.transaction_id))
                case CoordinationBegun() | StepResponseRecorded() | CoordinationTimedOut():
                    self._coordinate(event)
                case _:
                    pass

    def _coordinate(
        self, event: CoordinationBegun | StepResponseRecorded | CoordinationTimedOut
    ) -> None:
        key = event.from_account_id, event.transaction_id
        phase: Phase | None
        if isinstance(event, CoordinationBegun):
            protocol = PROTOCOLS[event.coordination]
            phase = protocol.first_phase(event.from_account_id, event.to_account_id)
        else:
            protocol, phase = self._coordinated.pop(key)
            if isinstance(event, CoordinationTimedOut):
                phase = protocol.timed_out(phase)
            else:
                phase = protocol.after_response(phase, event.step, is_taken=event.reason is None)
        if phase is not None and phase.awaited:
            self._coordinated[key] = protocol, phase
