"""Writes what was projected to files, about 100,000 events at a time (`infra.storage.snapshotter`).

Until then it is in memory, and after a restart it is read from the journal again. So no result and
no present balance waits for a disk.

If the disk is full, all new rows stay in memory until a later write succeeds. If a file is damaged,
a successor builds all files again. Until it answers, further rows are dropped here.
"""

import asyncio
import logging
from functools import partial
from pathlib import Path
from typing import Final

from contracts.chain import genesis
from contracts.partitions import partition_title
from infra.runtime.process import FatalError
from infra.storage.checked_file import CorruptFileError
from infra.storage.partition_store import PartitionStore
from infra.storage.snapshotter import Snapshotter, restored
from reader.core.projection import Projection
from reader.core.rows import Cursor, State
from reader.core.snapshot import dump_state, state_in
from reader.queries.history import store

_log = logging.getLogger(__name__)

_SLIM_OF_EVENT: Final = 4
"""Transfers of lists without references that take as much memory as another event. They are
gathered for longer, so that their files are merged less often."""


def opened(folder: Path, partition: int) -> tuple[PartitionStore, State]:
    """Return the files of a partition and the state in them. Raise Unfit if there can be none.

    Damaged files are deleted. Everything can be read from the journal again.
    """
    files = PartitionStore(folder)
    try:
        state = restored(partition_title(partition), files, state_in)
    except OSError as fault:
        raise FatalError(f"{folder} can't be used: {fault}") from fault
    return files, state or State(Cursor(genesis(partition), 0))


class Storing:
    """Writes the rows of one partition to its files."""

    def __init__(
        self,
        partition: int,
        projection: Projection,
        files: PartitionStore,
        merging: asyncio.Lock,
        *,
        due_events: int,
    ) -> None:
        """Write after `due_events`, or later if there are many accounts.

        `merging` is held while files are merged.
        """
        self.is_lost = asyncio.Event()
        """Set once a file was found damaged and no thread writes to the folder any more."""
        self._partition = partition
        self._projection = projection
        self._memtable = projection.memtable
        self._files = files
        self._restored_sequence = self._taken_sequence = projection.cursor.tip.sequence
        self._tasks = asyncio.TaskGroup()
        self._snapshotter = Snapshotter(
            partition_title(partition),
            files,
            due_events=due_events,
            compaction=merging,
            spawn=self._tasks.create_task,
            on_damage=self.give_up,
        )
        self._is_damaged = asyncio.Event()

    @property
    def stored_sequence(self) -> int:
        """Sequence of the last event in the files."""
        return self._snapshotter.written_sequence or self._restored_sequence

    async def run(self) -> None:
        """Let files be written and merged until one is damaged. Then leave them to a successor."""
        async with self._tasks:
            try:
                await self._is_damaged.wait()
            finally:
                self._files.interrupt()
        self._files.discard()  # from now on look-ups that need them fail
        self.is_lost.set()

    async def added(self) -> None:
        """Let the new rows be written if there are many. Wait until those before are written."""
        sequence, slim = self._projection.cursor.tip.sequence, self._memtable.slim_count
        new_events = sequence - self._taken_sequence - slim + slim // _SLIM_OF_EVENT
        if not self._snapshotter.is_due(new_events, len(self._projection.accounts)):
            return
        await self._snapshotter.written()  # backpressure, so that the memtable stays bounded
        self._taken_sequence = sequence
        parts = self._memtable.begin_writing()
        if self._is_damaged.is_set():
            await self.is_lost.wait()  # before that, look-ups would miss the dropped rows
            self._memtable.end_writing()
            return
        work = partial(store, self._files, parts, dump_state(self._projection))
        self._snapshotter.write(sequence, self._memtable, work)

    def give_up(self, why: CorruptFileError) -> None:
        """Stop using the files, because one is damaged."""
        if self._is_damaged.is_set():
            return
        self._is_damaged.set()
        _log.error(
            "partition %s: the reader's history is damaged: %s. New transfers and present balances "
            "go on. Statements and retries of old transfers wait until it is built again.",
            self._partition,
            why,
        )
