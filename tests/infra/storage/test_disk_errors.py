"""A failed system call never costs a sound file, and a file that stays unreadable is given up."""

import errno
import os
import shutil
from collections import Counter
from collections.abc import Callable, Iterator
from pathlib import Path

import numpy as np
import pytest

from infra.storage.checked_file import CheckedFile, write_file
from infra.storage.partition_store import SNAPSHOT, PartitionStore
from infra.storage.segments import IndexBlock
from infra.storage.snapshotter import UnusableSnapshotError, loaded, restored
from tests.infra.storage.notes import Note
from tests.infra.storage.reads import BLOCK
from tests.support.failing_calls import ALWAYS, each_call_failing, failing
from tests.support.full_disk import full_disk


def key(number: int) -> bytes:
    return bytes([number]) * 16


def store(files: PartitionStore, number: int) -> None:
    """Write a snapshot that has this number, with one new record and one new row."""
    records = np.full((1, 29), number, np.uint8)
    index = [IndexBlock(np.array([7]), np.array([number]))]
    files.store(records, [bytes([number])], [[Note(number, 0)]], index)


def first_snapshot(folder: Path) -> PartitionStore:
    files = PartitionStore(folder)
    files.clear()
    store(files, 1)
    return files


def contents(folder: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in folder.iterdir()}


def test_no_failed_call_during_a_start_deletes_a_file(tmp_path: Path) -> None:
    first_snapshot(tmp_path)
    before = contents(tmp_path)

    def start() -> None:
        assert restored("Partition 0", PartitionStore(tmp_path), list) == [b"\1"]

    def check() -> None:
        assert contents(tmp_path) == before

    each_call_failing(start, check)


@pytest.mark.parametrize("kind", ["stat", "open", "pread"])
def test_a_snapshot_is_loaded_although_the_disk_fails_a_few_times(
    tmp_path: Path, kind: str, new_faults: Callable[[], Counter[str]]
) -> None:
    first_snapshot(tmp_path)
    with failing(kind, tmp_path / SNAPSHOT, times=3):
        assert loaded(PartitionStore(tmp_path), list) == [b"\1"]
    assert "corrupt_store" not in new_faults()


@pytest.mark.parametrize("kind", ["open", "pread"])
def test_a_snapshot_that_stays_unreadable_is_unusable_but_kept(tmp_path: Path, kind: str) -> None:
    first_snapshot(tmp_path)
    before = contents(tmp_path)
    with failing(kind, tmp_path / SNAPSHOT, times=ALWAYS), pytest.raises(UnusableSnapshotError):
        loaded(PartitionStore(tmp_path), list)
    assert contents(tmp_path) == before


@pytest.mark.parametrize(("kind", "number"), [("open", errno.EMFILE), ("pread", errno.ENOMEM)])
def test_a_lack_of_resources_is_never_taken_for_damage(
    tmp_path: Path, kind: str, number: int
) -> None:
    first_snapshot(tmp_path)
    before = contents(tmp_path)
    with (
        failing(kind, tmp_path / SNAPSHOT, times=ALWAYS, error=number),
        pytest.raises(OSError, match=os.strerror(number)),
    ):
        restored("Partition 0", PartitionStore(tmp_path), list)
    assert contents(tmp_path) == before


def test_running_out_of_memory_while_loading_a_snapshot_deletes_nothing(tmp_path: Path) -> None:
    first_snapshot(tmp_path)
    before = contents(tmp_path)

    def load_state(_: Iterator[bytes]) -> bytes:
        return bytes(2**60)

    with pytest.raises(MemoryError):
        restored("Partition 0", PartitionStore(tmp_path), load_state)
    assert contents(tmp_path) == before


def test_a_bad_sector_is_repaired_from_parity(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, new_faults: Callable[[], Counter[str]]
) -> None:
    content = os.urandom(40 * BLOCK)
    write_file(tmp_path / "file", [content])
    pread = os.pread

    def with_bad_sector(descriptor: int, size: int, at: int) -> bytes:
        if at <= 3 * BLOCK < at + size:
            raise OSError(errno.EIO, "bad sector")
        return pread(descriptor, size, at)

    monkeypatch.setattr(os, "pread", with_bad_sector)
    assert CheckedFile(tmp_path / "file").read(0, len(content)) == content
    assert new_faults() == {"repaired_block": 1}


def test_a_snapshot_keeps_its_files_if_the_sync_after_its_rename_fails(tmp_path: Path) -> None:
    files = first_snapshot(tmp_path)
    old_files = contents(tmp_path).keys()
    # The folder is synced for the run and for the segment first.
    with failing("fsync", tmp_path, after=2), pytest.raises(OSError, match="Input/output"):
        store(files, 2)
    assert contents(tmp_path).keys() > old_files, "a power cut may bring the old snapshot back"
    assert loaded(PartitionStore(tmp_path), list) == [b"\2"]


def test_a_flush_that_any_call_fails_leaves_a_whole_snapshot_and_says_if_to_repeat_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "fsync", lambda _: None)
    folder = tmp_path / "history"
    files = first_snapshot(folder)
    is_stored = False

    def flush() -> None:
        nonlocal is_stored
        store(files, 2)
        is_stored = True

    def check() -> None:
        nonlocal files, is_stored
        assert len(files.segments) == (2 if is_stored else 1)
        restarted = PartitionStore(folder)
        chunks = loaded(restarted, list)
        assert chunks is not None
        assert len(restarted.find([key(1), key(2)])) == chunks[0][0]
        shutil.rmtree(folder)
        files = first_snapshot(folder)
        is_stored = False

    each_call_failing(flush, check)


def test_snapshots_that_find_the_disk_full_leave_no_files_behind(tmp_path: Path) -> None:
    files = first_snapshot(tmp_path)
    before = contents(tmp_path)
    with full_disk(100 * BLOCK), pytest.raises(OSError, match="too large"):
        files.store(np.full((1, 29), 2, np.uint8), [bytes(200 * BLOCK)])
    assert contents(tmp_path) == before
