"""Writes what was projected to files, about 100,000 events at a time.

Until then it is in memory, and after a restart it is read from the journal again. So no result and
no present balance waits for a disk.

If the disk is full, all new rows stay in memory until a later write succeeds. If a file is damaged,
a successor builds all files again. Until it answers, further rows are dropped here.
"""

import asyncio
import logging
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec

from contracts.chain import genesis
from history.checked_file import Damaged
from history.party import Interrupted, PartyHistory
from reader.core.projection import Projection
from reader.core.rows import Cursor, State
from reader.core.snapshot import freeze, state_in
from reader.queries.history import store
from runtime.process import Unfit

_log = logging.getLogger(__name__)

_ACCOUNTS_OF_EVENT: Final = 4
"""Each snapshot holds all accounts, so a batch waits for a new event for every 4 of them."""
_SLIM_OF_EVENT: Final = 4
"""Transfers of lists without references that take as much memory as another event. They are
gathered for longer, so that their files are merged less often."""


def opened(folder: Path, partition: int) -> tuple[PartyHistory, State]:
    """Return the files of a partition and the state in them. Raise Unfit if there can be none.

    Damaged files are deleted. Everything can be read from the journal again.
    """
    files = PartyHistory(folder)
    try:
        chunks = files.load()
        if chunks is not None:
            return files, state_in(chunks)
    except (Damaged, msgspec.DecodeError, OSError) as why:
        _log.warning(
            "partition %s: the reader's history is not used: %s. It is built again from the whole "
            "journal",
            partition,
            why,
        )
    try:
        files.clear()
    except OSError as fault:
        raise Unfit(f"{folder} can't be used: {fault}") from fault
    return files, State(Cursor(genesis(partition), 0))


class Storing:
    """Writes the rows of one partition to its files."""

    def __init__(
        self,
        partition: int,
        projection: Projection,
        files: PartyHistory,
        merging: asyncio.Lock,
        *,
        due_events: int,
    ) -> None:
        """Write after `due_events`, or later if there are many accounts.

        `merging` is held while files are merged.
        """
        self.stored_sequence = projection.cursor.tip.sequence
        self.is_lost = asyncio.Event()
        """Set once a file was found damaged and no thread writes to the folder any more."""
        self._partition = partition
        self._projection = projection
        self._unstored = projection.unstored
        self._files = files
        self._merging = merging
        self._due_events = due_events
        self._taken_sequence = self.stored_sequence
        self._tasks = asyncio.TaskGroup()
        self._writing: asyncio.Task[None] | None = None
        """Writes the newest batch."""
        self._is_damaged = asyncio.Event()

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
        sequence = self._projection.cursor.tip.sequence
        accounts = len(self._projection.accounts)
        due_events = max(self._due_events, accounts // _ACCOUNTS_OF_EVENT)
        slim = self._unstored.slim_count
        if sequence - self._taken_sequence - slim + slim // _SLIM_OF_EVENT < due_events:
            return
        if self._writing is not None:
            await asyncio.wait([self._writing])
        self._taken_sequence = sequence
        self._unstored.begin_writing()
        if self._is_damaged.is_set():
            await self.is_lost.wait()  # before that, look-ups would miss the dropped rows
            self._unstored.end_writing()
            return
        self._writing = self._tasks.create_task(self._write(freeze(self._projection), sequence))

    def give_up(self, why: Damaged | Interrupted) -> None:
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

    async def _write(self, chunks: Iterator[bytes], sequence: int) -> None:
        """Write a batch. If that fails, its rows stay in memory until the next batch is written."""
        parts = self._unstored.writing
        try:
            await asyncio.to_thread(store, self._files, parts, chunks)
        except (Damaged, Interrupted) as why:
            self.give_up(why)
            self._unstored.fail_writing()
        except OSError as fault:
            _log.error("partition %s: not stored, tried again later: %s", self._partition, fault)
            self._unstored.fail_writing()
        else:
            self.stored_sequence = sequence
            self._unstored.end_writing()
            if not self._merging.locked():  # otherwise after a later batch
                self._tasks.create_task(self._merge())

    async def _merge(self) -> None:
        """Merge files."""
        async with self._merging:
            try:
                await asyncio.to_thread(self._files.merge)
            except (Damaged, Interrupted) as why:
                self.give_up(why)
            except OSError as fault:
                _log.warning(
                    "partition %s: files not merged, so look-ups take longer: %r",
                    self._partition,
                    fault,
                )
