"""One process's store for one partition: the latest snapshot and the history before it.

    <data>/history/0-writer/snapshot      current state, and a manifest of file names and salts
    <data>/history/0-writer/ids-17        transfer ids (`infra.storage.sorted_runs`)
    <data>/history/0-reader/segment-18    event rows (`infra.storage.segments`)

A new snapshot replaces the old one atomically, and files that it doesn't reference are deleted only
afterwards. The snapshot on disk therefore matches its files whenever the process dies.
"""

import struct
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from errno import ENOSPC
from itertools import chain, count
from pathlib import Path
from shutil import disk_usage
from threading import Lock
from typing import Final, NamedTuple, TypeVar

import msgspec

from contracts.arrays import Numbers
from contracts.partitions import partition_name
from infra.storage import segments, sorted_runs
from infra.storage.checked_file import CheckedFile, CorruptFileError, write_file
from infra.storage.rows import Rows
from infra.storage.segments import NO_KEYS, Segment
from infra.storage.sorted_runs import FingerprintList, Records, Run

_LENGTH: Final = struct.Struct("<Q")
_SALTS: Final = msgspec.json.Decoder(dict[str, int])
_RUN: Final = "ids"
_SEGMENT: Final = "segment"

SNAPSHOT: Final = "snapshot"

FILES_MAX: Final = 256
"""Open files needed by a partition that has executed ten billion transfers."""

_F = TypeVar("_F", Run, Segment)


class StoreInterruptedError(Exception):
    """A flush or compaction was aborted. The files are unchanged."""


class Files(NamedTuple):
    """The open files that a snapshot references."""

    runs: Sequence[Run] = ()
    segments: Sequence[Segment] = ()

    @property
    def all(self) -> Sequence[Run | Segment]:
        """The runs and the segments."""
        return [*self.runs, *self.segments]

    @property
    def salts(self) -> dict[str, int]:
        """File name → salt."""
        return {each.file.path.name: each.file.salt for each in self.all}


def history_folder(data_dir: Path, partition: int, owner: str) -> Path:
    """Return the folder of a partition's history. `owner` is a writer's name, or "reader"."""
    return data_dir / "history" / f"{partition_name(partition)}-{owner}"


def read_snapshot(folder: Path) -> tuple[Files, Iterator[bytes]]:
    """Open a folder's files and its snapshot's chunks, which stay readable if they are deleted.

    Another process may own the folder. Raise like `PartitionStore.load`.
    """
    salts, chunks = _open_snapshot(folder / SNAPSHOT)
    files = Files(
        [Run(folder / name) for name in salts if name.startswith(_RUN)],
        [Segment(folder / name) for name in salts if name.startswith(_SEGMENT)],
    )
    if files.salts != salts:
        raise CorruptFileError(
            f"{folder / SNAPSHOT} does not match its files. Was it copied while in use?"
        )
    return files, chunks


def read_chunks(folder: Path) -> Iterator[bytes]:
    """Like `read_snapshot`, for the chunks alone."""
    _, chunks = _open_snapshot(folder / SNAPSHOT)
    return chunks


def snapshot_files(folder: Path) -> list[Path]:
    """Return the files that a snapshot references, and then its own. Raise CorruptFileError."""
    salts, _ = _open_snapshot(folder / SNAPSHOT)
    return [folder / name for name in (*salts, SNAPSHOT)]


class PartitionStore:
    """The snapshot, sorted runs and segments of one partition.

    One thread may call `store` while another calls `merge` and others do lookups.
    """

    def __init__(self, folder: Path) -> None:
        """`folder` need not exist. Call `load` or `clear` before anything else."""
        self.folder = folder
        self._snapshot = folder / SNAPSHOT
        self._files: Files | None = None
        """None before `load` or `clear`, and after a file was found to be corrupt."""
        self._referenced: Collection[str] = ()
        """Names of the files that the snapshot on disk references."""
        self._compaction_output = ""
        """Name of the file that a compaction is writing."""
        self._numbers = count(1)
        """Numbers for new file names. Safe to use from several threads."""
        self._lock = Lock()
        self._is_interrupted = False

    @property
    def segments(self) -> Sequence[Segment]:
        """The segments in event order. Raise CorruptFileError."""
        return self._usable_files().segments

    @property
    def memory_bytes(self) -> int:
        """Memory used by the filters and indexes of all files."""
        return sum(each.memory_bytes for each in (self._files or Files()).all)

    def load(self) -> Iterator[bytes] | None:
        """Open the files and return the snapshot's chunks, or None if there is no snapshot.

        Raise OSError or CorruptFileError; the latter also while iterating over the chunks.
        """
        if not self._snapshot.exists():
            return None
        files, chunks = read_snapshot(self.folder)
        self._adopt(files)
        return chunks

    def clear(self) -> None:
        """Delete all files and start empty. Everything can be rebuilt from the journal."""
        self.folder.mkdir(parents=True, exist_ok=True)
        self.discard()
        self._adopt(Files())

    def discard(self) -> None:
        """Stop using the files, and delete the snapshot so that a restart ignores them too."""
        self._files = None
        with suppress(OSError):  # if the disk is failing, a restart detects the damage again
            self._snapshot.unlink(missing_ok=True)

    def find(self, fingerprints: FingerprintList) -> dict[bytes, bytes]:
        """Return fingerprint → record for the fingerprints in any run. Raise CorruptFileError."""
        with self._discarding_damage():
            return sorted_runs.find(self._usable_files().runs, fingerprints)

    def store(
        self,
        records: Records,
        chunks: Iterable[bytes],
        rows: Sequence[Rows] = (),
        index: Numbers = NO_KEYS,
    ) -> None:
        """Flush new id records and rows, then write a snapshot from `chunks`, which are non-empty.

        `index` has shape (2, n): keys, and the sequence of a row for each key. Raise OSError,
        CorruptFileError or StoreInterruptedError, in which case nothing is lost and the call can be
        retried.
        """
        with self._lock:
            runs, parts = self._usable_files()
            self._check_interrupt()
            self.folder.mkdir(parents=True, exist_ok=True)
            try:
                if len(records):
                    runs = [*runs, sorted_runs.write_run(self._next_path(_RUN), records)]
                if rows:
                    path = self._next_path(_SEGMENT)
                    parts = [*parts, segments.write_segment(path, rows, index)]
                self._write_snapshot(Files(runs, parts), chunks)
            finally:
                self._delete_unused()

    def merge(self) -> None:
        """Run all compactions that are due. Raise the same errors as `store`.

        The input files are deleted after the next snapshot.
        """
        with self._discarding_damage():
            while runs := sorted_runs.due_for_compaction(self._usable_files().runs):
                _check_capacity(runs)
                run = sorted_runs.merge(self._compaction_path(_RUN), runs, self._check_interrupt)
                with self._lock:
                    files = self._usable_files()
                    self._files = files._replace(runs=_replaced(files.runs, runs, run))
            while parts := segments.due_for_compaction(self._usable_files().segments):
                _check_capacity(parts)
                segment = segments.merge(
                    self._compaction_path(_SEGMENT), parts, self._check_interrupt
                )
                with self._lock:
                    files = self._usable_files()
                    merged = _replaced(files.segments, parts, segment)
                    self._files = files._replace(segments=merged)

    def interrupt(self) -> None:
        """Make a `store` or `merge` in another thread raise StoreInterruptedError soon."""
        self._is_interrupted = True

    def _adopt(self, files: Files) -> None:
        self._referenced = files.salts
        self._files = files
        numbers = [path.stem.rpartition("-")[2] for path in self.folder.glob("*")]
        self._numbers = count(
            1 + max((int(each) for each in numbers if each.isdecimal()), default=0)
        )
        self._delete_unused()
        self._is_interrupted = False

    def _usable_files(self) -> Files:
        if self._files is None:  # never report a used id as unused
            raise CorruptFileError(f"the files in {self.folder} can't be used")
        return self._files

    @contextmanager
    def _discarding_damage(self) -> Iterator[None]:
        try:
            yield
        except CorruptFileError:
            if self._files is not None:  # otherwise a successor may already own the folder
                self.discard()
            raise

    def _check_interrupt(self) -> None:
        if self._is_interrupted:
            raise StoreInterruptedError

    def _next_path(self, kind: str) -> Path:
        return self.folder / f"{kind}-{next(self._numbers)}"

    def _compaction_path(self, kind: str) -> Path:
        path = self._next_path(kind)
        self._compaction_output = path.name
        return path

    def _write_snapshot(self, files: Files, chunks: Iterable[bytes]) -> None:
        """Write a snapshot whose manifest references `files`."""
        salts = files.salts

        def content() -> Iterator[bytes]:
            for chunk in chain([msgspec.json.encode(salts)], chunks):
                self._check_interrupt()
                yield _LENGTH.pack(len(chunk)) + chunk
            self._usable_files()  # never reference files that were found corrupt in the meantime
            yield _LENGTH.pack(0)

        write_file(self._snapshot, content())
        self._referenced, self._files = salts, files

    def _delete_unused(self) -> None:
        """Delete the files that neither this process nor the snapshot on disk references."""
        paths = list(self.folder.glob("*"))  # list first: a compaction may be starting a new file
        used = {
            self._snapshot.name,
            self._compaction_output,
            *self._referenced,
            *(self._files or Files()).salts,
        }
        for path in paths:
            if path.stem not in used:
                with suppress(OSError):  # a leftover file only wastes space
                    path.unlink()


def _check_capacity(files: Sequence[Run | Segment]) -> None:
    """Raise OSError if compacting these files would nearly fill the disk.

    NATS may keep its journals on the same disk, and stops when it is full. Skipping a compaction
    only makes lookups slower.
    """
    folder = files[0].file.path.parent
    if disk_usage(folder).free < 2 * sum(each.file.size for each in files):
        raise OSError(ENOSPC, "not enough free space to compact files", str(folder))


def _replaced(files: Sequence[_F], old: Sequence[_F], new: _F) -> Sequence[_F]:
    """Return `files` with `old` replaced by their compacted file `new`."""
    return [new if each is old[0] else each for each in files if each not in old[1:]]


def _open_snapshot(path: Path) -> tuple[dict[str, int], Iterator[bytes]]:
    chunks = _read_chunks(CheckedFile(path))
    try:
        return _SALTS.decode(next(chunks)), chunks
    except (msgspec.DecodeError, StopIteration) as error:
        raise CorruptFileError(f"{path} has no valid manifest") from error


def _read_chunks(file: CheckedFile) -> Iterator[bytes]:
    at = 0
    while size := _LENGTH.unpack(file.read(at, _LENGTH.size))[0]:
        yield file.read(at + _LENGTH.size, size)
        at += _LENGTH.size + size
