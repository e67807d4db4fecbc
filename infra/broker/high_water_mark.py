"""High-water marks: the newest durable frame of each journal, recorded outside the broker.

A nats-server that finds its files corrupt truncates them and starts as if nothing were missing. The
high-water mark reveals that a journal ends too early or has diverged, before anything is appended
to it.

Writes are not fsynced, so they survive a process crash but perhaps not a power cut. The mark is
then stale, but never wrong. A corrupt file counts as empty: the other service keeps its own mark,
and each snapshot records the last frame that it includes.
"""

import fcntl
import os
import struct
from contextlib import suppress
from hashlib import blake2b
from pathlib import Path
from typing import Final, NamedTuple

from contracts.messages.frames import HASH_BYTES
from contracts.partitions import partition_name
from infra.storage.checked_file import sync_file
from infra.storage.paths import ensure_folder, exists, find_paths

_MAGIC: Final = b"witness\x01"
_BODY: Final = struct.Struct(f"<8sqq{HASH_BYTES}s")  # magic, sequence, stream sequence, hash
_CHECKSUM_BYTES: Final = 24


class HighWaterMark(NamedTuple):
    """Identifies a durable frame."""

    sequence: int
    """The sequence of its last event."""
    hash: bytes
    stream_sequence: int


class HighWaterMarkInUseError(Exception):
    """Another process has the file open."""


def high_water_mark_path(data_dir: Path, partition: int, owner: str) -> Path:
    """Return the path of a partition's high-water mark. `owner` names a writer, or is "reader"."""
    return data_dir / "high-water-marks" / f"{partition_name(partition)}-{owner}.mark"


def read_high_water_mark(path: Path) -> HighWaterMark | None:
    """Return the recorded high-water mark, or None if the file is missing, empty or corrupt."""
    if not exists(path):
        return None
    record = path.read_bytes()[: _BODY.size + _CHECKSUM_BYTES]
    if len(record) < _BODY.size:
        return None
    _, sequence, stream_sequence, frame_hash = _BODY.unpack_from(record)
    high_water_mark = HighWaterMark(sequence, frame_hash, stream_sequence)
    is_intact = _packed(high_water_mark) == record  # compares the magic and the checksum
    return high_water_mark if is_intact else None


def newest_high_water_mark_path(data_dir: Path, partition: int) -> Path | None:
    """Return the path of a partition's furthest high-water mark in a data folder, or None."""
    stream_sequences = dict[Path, int]()
    pattern = high_water_mark_path(data_dir, partition, "*")
    with suppress(PermissionError):  # a command may run as a different user from the services
        for path in find_paths(pattern.parent, pattern.name):
            if mark := read_high_water_mark(path):
                stream_sequences[path] = mark.stream_sequence
    return max(stream_sequences, key=lambda path: stream_sequences[path], default=None)


class HighWaterMarkFile:
    """A high-water mark file, open for writing and locked against other processes."""

    def __init__(self, path: Path) -> None:
        """Open the file, or create an empty one.

        Raise HighWaterMarkInUseError if another process has it open.
        """
        ensure_folder(path.parent)
        self._fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o666)
        try:
            fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            os.close(self._fd)
            raise HighWaterMarkInUseError(
                f"{path} is used by another process that serves this partition: give this one its"
                " own EWALLET_DATA_DIR"
            ) from error
        self.newest = read_high_water_mark(path)
        """The mark in the file, or None while it has no intact one."""

    def record(self, sequence: int, frame_hash: bytes, stream_sequence: int) -> None:
        """Record a durable frame: its last event's sequence, its hash and its stream sequence.

        The mark never moves back: older frames, such as those of a journal replay, are ignored.
        """
        if self.newest is not None and stream_sequence <= self.newest.stream_sequence:
            return
        self.newest = HighWaterMark(sequence, frame_hash, stream_sequence)
        os.pwrite(self._fd, _packed(self.newest), 0)

    def close(self) -> None:
        """Sync and close the file."""
        sync_file(self._fd)
        os.close(self._fd)


def _packed(high_water_mark: HighWaterMark) -> bytes:
    body = _BODY.pack(
        _MAGIC, high_water_mark.sequence, high_water_mark.stream_sequence, high_water_mark.hash
    )
    return body + blake2b(body, digest_size=_CHECKSUM_BYTES).digest()
