"""One partition's past in one process: its newest snapshot, and files about everything before it.

    <data>/history/0-writer/snapshot      the present state; names and salts of the files
    <data>/history/0-writer/ids-17        ids of transfers (`infra.storage.ids`)
    <data>/history/0-reader/segment-18    rows of events (`infra.storage.segments`)

A new snapshot replaces the old one at once. Files that it doesn't name are deleted after it. So the
snapshot on the disk always matches its files, whenever the process dies.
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

from contracts.messages.batches import Numbers
from contracts.partitions import partition_name
from infra.storage import ids, segments
from infra.storage.checked_file import CheckedFile, CorruptFileError, write_file
from infra.storage.ids import Names, Records, Run
from infra.storage.rows import RowGroup
from infra.storage.segments import NO_KEYS, Segment

_LENGTH: Final = struct.Struct("<Q")
_SALTS: Final = msgspec.json.Decoder(dict[str, int])
_RUN: Final = "ids"
_SEGMENT: Final = "segment"

FILES_MAX: Final = 256
"""Open files of a partition that has made ten billion transfers."""

_F = TypeVar("_F", Run, Segment)


class Interrupted(Exception):
    """The work was ended before it was complete. The files are as they were."""


class _Files(NamedTuple):
    runs: Sequence[Run] = ()
    segments: Sequence[Segment] = ()

    @property
    def all(self) -> Sequence[Run | Segment]:
        return [*self.runs, *self.segments]

    @property
    def salts(self) -> dict[str, int]:
        """Name of each file → its salt."""
        return {each.file.path.name: each.file.salt for each in self.all}


def history_folder(data_dir: Path, partition: int, keeper: str) -> Path:
    """Return the folder of a partition's history. `keeper` is the name of a writer, or "reader"."""
    return data_dir / "history" / f"{partition_name(partition)}-{keeper}"


class PartitionStore:
    """The files of one partition.

    One thread may `store` while another one merges, and others look something up.
    """

    def __init__(self, folder: Path) -> None:
        """Use a folder, which need not exist. Call `load` or `clear` first."""
        self.folder = folder
        self._snapshot = folder / "snapshot"
        self._files: _Files | None = None
        """None until they are known, and after one of them was found damaged."""
        self._named: Collection[str] = ()
        """Names of the files that belong to the snapshot on the disk."""
        self._merged = ""
        """Name of the file that is being merged."""
        self._numbers = count(1)
        """Numbers for the names of new files. Several threads may use it."""
        self._changing = Lock()
        self._is_interrupted = False

    @property
    def segments(self) -> Sequence[Segment]:
        """The segments in the order of their events. Raise Damaged."""
        return self._known().segments

    @property
    def memory_bytes(self) -> int:
        """Size of what is kept in memory to find ids and rows."""
        return sum(each.memory_bytes for each in (self._files or _Files()).all)

    def load(self) -> Iterator[bytes] | None:
        """Open the files, and return the chunks of the snapshot, None if there is no snapshot.

        Raise Damaged, also while the chunks are read, or OSError.
        """
        if not self._snapshot.exists():
            return None
        chunks = _read_chunks(CheckedFile(self._snapshot))
        try:
            salts = _SALTS.decode(next(chunks))
        except (msgspec.DecodeError, StopIteration) as error:
            raise CorruptFileError(f"{self._snapshot} names no files") from error
        files = _Files(
            [Run(self.folder / name) for name in salts if name.startswith(_RUN)],
            [Segment(self.folder / name) for name in salts if name.startswith(_SEGMENT)],
        )
        if files.salts != salts:
            raise CorruptFileError(
                f"{self._snapshot} belongs to other files. Was it copied while in use?"
            )
        self._begin(files)
        return chunks

    def clear(self) -> None:
        """Delete everything, because it can't be used. It can be made again from the journal."""
        self.folder.mkdir(parents=True, exist_ok=True)
        self.discard()
        self._begin(_Files())

    def discard(self) -> None:
        """Stop using the files, and don't use them after a restart."""
        self._files = None
        with suppress(OSError):  # a failing disk can't be written; a restart finds the damage again
            self._snapshot.unlink(missing_ok=True)

    def find(self, names: Names) -> dict[bytes, bytes]:
        """Return the records of those names that have one. Raise Damaged."""
        with self._discarding_damage():
            return ids.find(self._known().runs, names)

    def store(
        self,
        records: Records,
        chunks: Iterable[bytes],
        rows: Sequence[RowGroup] = (),
        index: Numbers = NO_KEYS,
    ) -> None:
        """Store ids and rows that no file has yet, and the chunks of a snapshot after them.

        `index` holds keys, and the sequence of a row under each. No chunk is empty. Raise OSError,
        Damaged or Interrupted. Nothing is lost then, and it can be tried again.
        """
        with self._changing:
            runs, parts = self._known()
            self._go_on()
            self.folder.mkdir(parents=True, exist_ok=True)
            try:
                if len(records):
                    runs = [*runs, ids.write_run(self._next_path(_RUN), records)]
                if rows:
                    path = self._next_path(_SEGMENT)
                    parts = [*parts, segments.write_segment(path, rows, index)]
                self._write_snapshot(_Files(runs, parts), chunks)
            finally:
                self._delete_unused()

    def merge(self) -> None:
        """Merge files if there are many of like size. Raise as `store`.

        The old ones are deleted after the next snapshot.
        """
        with self._discarding_damage():
            while runs := ids.due_for_compaction(self._known().runs):
                _check_capacity(runs)
                run = ids.merge(self._merged_path(_RUN), runs, self._go_on)
                with self._changing:
                    files = self._known()
                    self._files = files._replace(runs=_replaced(files.runs, runs, run))
            while parts := segments.due_for_compaction(self._known().segments):
                _check_capacity(parts)
                segment = segments.merge(self._merged_path(_SEGMENT), parts, self._go_on)
                with self._changing:
                    files = self._known()
                    merged = _replaced(files.segments, parts, segment)
                    self._files = files._replace(segments=merged)

    def interrupt(self) -> None:
        """Let another thread's `store` or `merge` raise Interrupted soon."""
        self._is_interrupted = True

    def _begin(self, files: _Files) -> None:
        self._named = files.salts
        self._files = files
        numbers = [path.stem.rpartition("-")[2] for path in self.folder.glob("*")]
        self._numbers = count(
            1 + max((int(each) for each in numbers if each.isdecimal()), default=0)
        )
        self._delete_unused()
        self._is_interrupted = False

    def _known(self) -> _Files:
        if self._files is None:  # never answer as if an id was free
            raise CorruptFileError(f"the files in {self.folder} can't be used")
        return self._files

    @contextmanager
    def _discarding_damage(self) -> Iterator[None]:
        try:
            yield
        except CorruptFileError:
            if self._files is not None:  # otherwise the folder may have new files of a successor
                self.discard()
            raise

    def _go_on(self) -> None:
        if self._is_interrupted:
            raise Interrupted

    def _next_path(self, kind: str) -> Path:
        return self.folder / f"{kind}-{next(self._numbers)}"

    def _merged_path(self, kind: str) -> Path:
        path = self._next_path(kind)
        self._merged = path.name
        return path

    def _write_snapshot(self, files: _Files, chunks: Iterable[bytes]) -> None:
        """Write a snapshot that names these files."""
        salts = files.salts

        def content() -> Iterator[bytes]:
            for chunk in chain([msgspec.json.encode(salts)], chunks):
                self._go_on()
                yield _LENGTH.pack(len(chunk)) + chunk
            self._known()  # a snapshot must not name files that were found damaged meanwhile
            yield _LENGTH.pack(0)

        write_file(self._snapshot, content())
        self._named, self._files = salts, files

    def _delete_unused(self) -> None:
        """Delete the files that neither this process nor the snapshot on the disk uses."""
        paths = list(self.folder.glob("*"))  # first, because another thread may begin a merged file
        used = {self._snapshot.name, self._merged, *self._named, *(self._files or _Files()).salts}
        for path in paths:
            if path.stem not in used:
                with suppress(OSError):  # it only takes room
                    path.unlink()


def _check_capacity(files: Sequence[Run | Segment]) -> None:
    """Raise OSError if a merge of these files would nearly fill the disk.

    NATS may keep its journals there, and stops when the disk is full. Unmerged files only take
    longer to search.
    """
    folder = files[0].file.path.parent
    if disk_usage(folder).free < 2 * sum(each.file.size for each in files):
        raise OSError(ENOSPC, "too little room to merge files", str(folder))


def _replaced(files: Sequence[_F], old: Sequence[_F], new: _F) -> Sequence[_F]:
    """Return the files with a merged one in the place of others."""
    return [new if each is old[0] else each for each in files if each not in old[1:]]


def _read_chunks(file: CheckedFile) -> Iterator[bytes]:
    at = 0
    while size := _LENGTH.unpack(file.read(at, _LENGTH.size))[0]:
        yield file.read(at + _LENGTH.size, size)
        at += _LENGTH.size + size
