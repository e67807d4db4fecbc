"""The snapshot loop of writers and readers: flush the memtable, write a snapshot, compact.

    start    restore the snapshot; if it can't be used, delete the files and replay the journal
    due      freeze the state ─▶ write the memtable, then the snapshot ─▶ compact the files

Files are written in threads, so no transfer waits for a disk. A failed write loses nothing: the
memtable keeps its entries for the next attempt, and the journal has everything.
"""

import asyncio
import logging
from collections.abc import Callable, Coroutine, Iterator
from time import perf_counter  # noqa: TID251  # measures durations for the log; decides nothing
from typing import Final, Protocol, TypeVar

from infra.storage.checked_file import CorruptFileError
from infra.storage.partition_store import Interrupted, PartitionStore

_log = logging.getLogger(__name__)

_ACCOUNTS_OF_EVENT: Final = 4
"""A snapshot holds all accounts, so it waits for a new event for every 4 of them. Otherwise a
process with 10 million accounts would write them all the time."""

_T = TypeVar("_T")


class Memtable(Protocol):
    """Entries that are in no file yet, some of which are being flushed."""

    def end_writing(self) -> None:
        """Forget the entries that were being flushed."""

    def fail_writing(self) -> None:
        """Keep them for the next flush."""


def restored(
    name: str, files: PartitionStore, load_state: Callable[[Iterator[bytes]], _T]
) -> _T | None:
    """Return what `thaw` makes of the snapshot. Without a usable one, clear the files instead.

    `name` is for the log. Raise OSError if the folder can't be used at all.
    """
    try:
        chunks = files.load()
        if chunks is not None:
            return load_state(chunks)
    except Exception as error:  # noqa: BLE001  # also a bug: the journal is the truth
        why = f"{type(error).__name__}: {error}"
        _log.warning(
            "%s: its snapshot is not used: %s. The whole journal is read instead", name, why
        )
    files.clear()
    return None


class Snapshotter:
    """Writes the snapshots of one partition in the background, one at a time."""

    def __init__(
        self,
        name: str,
        files: PartitionStore,
        *,
        due_events: int,
        compaction: asyncio.Lock,
        spawn: Callable[[Coroutine[None, None, None]], asyncio.Task[None]] = asyncio.create_task,
        on_damage: Callable[[CorruptFileError], None] = lambda _: None,
    ) -> None:
        """Compact only while holding `compaction`, and run all background work with `spawn`.

        `on_damage` is called if the work finds a file damaged.
        """
        self.written_sequence = 0
        """Sequence of the last snapshot that was written."""
        self._name = name
        self._files = files
        self._due_events = due_events
        self._compaction = compaction
        self._spawn = spawn
        self._on_damage = on_damage
        self._writing: asyncio.Task[None] | None = None
        self._compacting: asyncio.Task[None] | None = None

    def is_due(self, new_events: int, account_count: int) -> bool:
        """Return whether so many events since the last snapshot call for another one."""
        return new_events >= max(self._due_events, account_count // _ACCOUNTS_OF_EVENT)

    @property
    def is_writing(self) -> bool:
        """Whether a snapshot is being written."""
        return self._writing is not None and not self._writing.done()

    def write(self, sequence: int, memtable: Memtable, store: Callable[[], None]) -> None:
        """Begin to write a frozen state. `store` runs in a thread: see `PartitionStore.store`."""
        assert not self.is_writing, "one snapshot is written at a time"
        self._writing = self._spawn(self._write(sequence, memtable, store))

    async def written(self) -> None:
        """Return when no snapshot is being written."""
        if self._writing is not None:
            await asyncio.wait([self._writing])

    async def interrupt(self) -> None:
        """End all work early, and return when no thread uses the files any more."""
        self._files.interrupt()
        await self.written()
        if self._compacting is not None:
            await asyncio.wait([self._compacting])

    def stop(self) -> None:
        """End all work without waiting for its threads."""
        self._files.interrupt()
        for task in filter(None, (self._writing, self._compacting)):
            task.cancel()

    async def _write(self, sequence: int, memtable: Memtable, store: Callable[[], None]) -> None:
        began_s, what = perf_counter(), f"snapshot at sequence {sequence}"
        if not await self._succeeds(store, f"{what} not written"):
            memtable.fail_writing()
            return
        memtable.end_writing()
        self.written_sequence = sequence
        _log.info("%s: %s written in %.1f s", self._name, what, perf_counter() - began_s)
        if not self._compaction.locked():  # otherwise after a later snapshot
            self._compacting = self._spawn(self._compact())

    async def _compact(self) -> None:
        async with self._compaction:
            await self._succeeds(self._files.merge, "files not compacted")

    async def _succeeds(self, work: Callable[[], None], failure: str) -> bool:
        """Run work on the files in a thread, and log `failure` if the disk fails."""
        try:
            await asyncio.to_thread(work)
        except OSError as error:
            _log.error("%s: %s: %s. It is retried later", self._name, failure, error)
        except CorruptFileError as error:
            _log.error("%s: %s: %s. The files are rebuilt", self._name, failure, error)
            self._on_damage(error)
        except Interrupted:
            pass
        else:
            return True
        return False
