"""The snapshot loop keeps what it could not write, and never waits for a compaction."""

import asyncio
from collections import Counter
from collections.abc import Callable
from functools import partial
from pathlib import Path

import numpy as np
import pytest

from infra.storage.checked_file import CorruptFileError
from infra.storage.partition_store import PartitionStore
from infra.storage.snapshotter import Snapshotter, restored
from writer.core.accounts.idempotency import RECORD_BYTES, IdempotencyStore


class Process:
    """A memtable with one record, its files, and their snapshotter."""

    def __init__(self, folder: Path) -> None:
        self.files, self.memtable = PartitionStore(folder), IdempotencyStore()
        self.compaction, self.damage = asyncio.Lock(), list[CorruptFileError]()
        self.restored = restored("Partition 0", self.files, list)
        self.snapshotter = Snapshotter(
            "Partition 0",
            self.files,
            due_events=10,
            compaction=self.compaction,
            on_damage=self.damage.append,
        )
        self.memtable.memtable.add(np.ones((1, RECORD_BYTES), np.uint8))

    async def write(self, sequence: int) -> None:
        store = partial(self.files.store, self.memtable.begin_flush(), [b"%d" % sequence])
        self.snapshotter.write(sequence, sequence, self.memtable, store)
        await self.snapshotter.written()


async def test_a_snapshot_is_written_while_a_compaction_runs(tmp_path: Path) -> None:
    process = Process(tmp_path)
    assert process.restored is None
    async with process.compaction:
        await process.write(7)
    assert process.snapshotter.written_sequence == 7
    assert not len(process.memtable.memtable.all)
    assert Process(tmp_path).restored == [b"7"]


async def test_what_could_not_be_written_is_in_the_next_snapshot(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    folder = tmp_path / "history"
    process = Process(folder)
    folder.rmdir()
    folder.touch()
    await process.write(7)
    assert "snapshot at sequence 7 not written" in caplog.text
    assert (process.snapshotter.written_sequence, process.damage) == (0, [])
    folder.unlink()
    await process.write(8)
    await process.snapshotter.interrupt()
    assert Process(folder).files.find([b"\1" * 16])


async def test_damaged_files_are_reported_and_nothing_is_forgotten(tmp_path: Path) -> None:
    process = Process(tmp_path)
    process.files.discard()
    await process.write(7)
    assert len(process.damage) == len(process.memtable.memtable.all) == 1


@pytest.mark.parametrize(
    ("events", "accounts", "is_due"),
    [(9, 0, False), (10, 0, True), (10, 44, False), (11, 44, True)],
)
def test_snapshots_are_rarer_the_more_accounts_they_hold(
    tmp_path: Path, events: int, accounts: int, *, is_due: bool
) -> None:
    assert Process(tmp_path).snapshotter.is_due(events, accounts) is is_due


async def test_a_corrupt_snapshot_is_counted_and_a_missing_one_is_not(
    tmp_path: Path, new_faults: Callable[[], Counter[str]]
) -> None:
    process = Process(tmp_path)
    await process.write(1)
    await process.snapshotter.interrupt()
    assert not new_faults()
    for path in process.files.folder.iterdir():
        path.write_bytes(b"")
    assert Process(tmp_path).restored is None
    assert new_faults() == {"corrupt_store": 1}
