"""A partition's snapshots and old transaction ids, which each writer keeps on its own disk.

`infra.storage.snapshotter` writes and restores them. Only a durable state is frozen, so a snapshot never
runs ahead of its journal. Leader and standby do it alike.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from contracts.limits import GROUP_COMMANDS_MAX
from contracts.partitions import COORDINATOR, partition_title
from infra.broker.high_water_mark import HighWaterMark
from infra.broker.port import Broker, StoredMessage
from infra.runtime.journal_check import check_journal
from infra.storage.ids import Names
from infra.storage.partition_store import PartitionStore
from infra.storage.snapshotter import Snapshotter, restored
from writer.core.machine import Machine
from writer.core.snapshot import Head, dump_state, load_state

_log = logging.getLogger(__name__)

_FRAME_EVENTS: Final = 5
"""Cost of replaying a frame in addition to its events, in events."""
_LISTED: Final = 8
"""Transfers of a long list that are replayed in the time of one single event."""


class Snapshots:
    """The snapshots and old ids of one partition."""

    def __init__(
        self,
        broker: Broker,
        partition: int,
        history: PartitionStore,
        *,
        due_events: int,
        reading: asyncio.Lock,
    ) -> None:
        """Take a snapshot after `due_events`, or later if there are many accounts.

        `reading` is held while a partition of the process reads its files.
        """
        self._broker = broker
        self._partition = partition
        self._name = partition_title(partition)
        self._history = history
        self._reading = reading
        self._snapshotter = Snapshotter(
            self._name, history, due_events=due_events, compaction=asyncio.Lock()
        )
        self._sequence = self._stream_sequence = 0
        """The journal's end when `_new_events` was counted."""
        self._new_events = 0
        """Cost of a replay after the newest snapshot, which may not be written yet."""
        self.restored_sequence = 0
        """Sequence of the snapshot on which the last recovery was based, 0 if none was used."""

    @property
    def written_sequence(self) -> int:
        """Sequence of the last snapshot that this process wrote."""
        return self._snapshotter.written_sequence

    # --- recovery ---

    async def restore(self, fresh: Callable[[], Machine]) -> tuple[Machine, StoredMessage | None]:
        """Restore the snapshot. If it can't be used, return a fresh machine.

        Return also the journal's last message that the machine includes, None for a fresh one.
        Raise JournalMismatchError if the journal lacks the snapshot's frame, because clients know of it.
        """
        await self._snapshotter.interrupt()
        machine, last = fresh(), None
        async with self._reading:
            thawed = partial(_thawed, machine)
            head = await asyncio.to_thread(restored, self._name, self._history, thawed)
        if head is None:
            machine = fresh()  # the first one may be restored in part
        else:
            stored = HighWaterMark(machine.tip.sequence, machine.tip.hash, head.stream_sequence)
            what = f"its history in {self._history.folder}"
            last = await check_journal(self._broker, self._partition, stored, what)
            _log.info("%s: snapshot at sequence %s restored", self._name, machine.tip.sequence)
        self._sequence = self.restored_sequence = machine.tip.sequence
        self._stream_sequence, self._new_events = last.sequence if last else 0, 0
        return machine, last

    # --- ids ---

    def find(self, names: Names) -> dict[bytes, bytes]:
        """Return the records that the files hold of these names. Raise Damaged: then recover."""
        return self._history.find(names)

    # --- new snapshots ---

    def take_if_due(self, machine: Machine, stream_sequence: int) -> None:
        """Freeze the machine if a snapshot is due. All decisions must be durable.

        stream_sequence is the place of the last frame in the journal's stream. Raise Damaged if the
        files of old ids can't be used: then recover.
        """
        self._history.find(())  # otherwise a standby would notice damage only when it leads
        sequence = machine.tip.sequence
        events, frames = sequence - self._sequence, stream_sequence - self._stream_sequence
        self._sequence, self._stream_sequence = sequence, stream_sequence
        listed = max(events - GROUP_COMMANDS_MAX, 0)  # only a list has more
        self._new_events += events - listed + listed // _LISTED + _FRAME_EVENTS * frames
        accounts = 0 if self._partition == COORDINATOR else len(machine.partition.accounts)
        snapshotter = self._snapshotter
        if snapshotter.is_due(self._new_events, accounts) and not snapshotter.is_writing:
            outcomes = machine.rules.outcomes
            records, chunks = outcomes.begin_writing(), dump_state(machine, stream_sequence)
            snapshotter.write(sequence, outcomes, partial(self._history.store, records, chunks))
            self._new_events = 0

    def stop(self) -> None:
        """Write nothing more."""
        self._snapshotter.stop()


def _thawed(machine: Machine, chunks: Iterator[bytes]) -> Head:
    head = load_state(machine, chunks)
    machine.rules.check()
    return head
