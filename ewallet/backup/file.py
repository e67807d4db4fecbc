r"""The format of a backup file, which is written and read from front to back.

    ewallet backup 1\n      title with the format's version
    record …                 4 bytes length, 1 byte kind, body
    32 bytes                 BLAKE2b-256 of everything before

The first record is the header and the last one the end. Both are JSON, so that people can read
them. All others are journal frames as they were stored, each after 2 bytes with its partition. Every
frame comes after the frames that caused it. Numbers are big-endian.
"""

import struct
from collections import Counter, deque
from collections.abc import Iterator
from hashlib import blake2b
from pathlib import Path
from typing import BinaryIO, Final

import msgspec
from msgspec import Struct

from contracts.chain import Tip, Unchained, follow, genesis
from contracts.partitions import all_partitions, partition_name, partition_title

VERSION: Final = 1
SEAL_BYTES: Final = 32

_TITLE: Final = b"ewallet backup "
_TITLE_BYTES_MAX: Final = len(_TITLE) + 8
_RECORD: Final = struct.Struct(">IB")
_PARTITION: Final = struct.Struct(">H")
_HEADER, _FRAME, _END = 1, 2, 3
_READ_BYTES: Final = 1_024 * 1_024


class InvalidBackupError(Exception):
    """The file is no complete backup that this program can read. The message says why."""


class Header(Struct, frozen=True):
    """The wallet that was backed up."""

    begun_at: str
    """RFC 3339, by the clock of the machine that took the backup. For people only."""
    partitions: int


class Reached(Struct, frozen=True):
    """The end of one journal in the backup."""

    sequence: int
    hash: str
    epoch: int
    frames: int

    @classmethod
    def of(cls, tip: Tip, frames: int) -> "Reached":
        """Describe the end of a journal by its tip and its number of frames."""
        return cls(tip.sequence, tip.hash.hex(), tip.epoch, frames)


class End(Struct, frozen=True):
    """A summary of the backup."""

    journals: dict[str, Reached]
    """Name of a partition → end of its journal."""
    unfinished: int
    """Transfers between partitions that were under way. They continue after a restore."""


class BackupWriter:
    """Writes a backup to a file that is open for binary writing."""

    def __init__(self, file: BinaryIO, header: Header) -> None:
        self._file = file
        self._seal = blake2b(digest_size=SEAL_BYTES)
        self.byte_count = 0
        self._write(b"%b%d\n" % (_TITLE, VERSION))
        self._record(_HEADER, msgspec.json.encode(header))

    def add(self, partition: int, data: bytes) -> None:
        """Write the next frame of a partition's journal."""
        self._record(_FRAME, _PARTITION.pack(partition) + data)

    def end(self, end: End) -> None:
        """Write the last record and the checksum."""
        self._record(_END, msgspec.json.encode(end))
        self._file.write(self._seal.digest())
        self.byte_count += SEAL_BYTES

    def _record(self, kind: int, body: bytes) -> None:
        self._write(_RECORD.pack(len(body), kind))
        self._write(body)

    def _write(self, data: bytes) -> None:
        self._file.write(data)
        self._seal.update(data)
        self.byte_count += len(data)


class Backup:
    """A backup file whose checksum is right, so it is as `ewallet backup` wrote it."""

    def __init__(self, path: Path) -> None:
        """Read the file once. Raise InvalidBackupError, OSError."""
        self._path = path
        self.seal = _checked_seal(path)
        records = self._records()
        _, header = next(records)
        self.header = msgspec.json.decode(header, type=Header)
        [(_, end)] = deque(records, maxlen=1)
        self.end = msgspec.json.decode(end, type=End)

    def frames(self) -> Iterator[tuple[int, bytes]]:
        """Yield (partition, frame) in order."""
        for kind, body in self._records():
            if kind == _FRAME:
                yield _PARTITION.unpack_from(body)[0], body[_PARTITION.size :]

    def verify(self) -> None:
        """Check that each journal is one hash chain, from its start to the end record.

        A backup holds only frames that count, so none may be skipped. Raise InvalidBackupError or
        UnsupportedFormatError.
        """
        tips = {
            partition: genesis(partition) for partition in all_partitions(self.header.partitions)
        }
        counts = Counter[int]()
        for partition, data in self.frames():
            if partition not in tips:
                raise InvalidBackupError(
                    f"it has a frame of {partition_title(partition)}, which its wallet lacks"
                )
            link = follow(tips[partition], data)
            if isinstance(link, Unchained):
                raise _broken(partition, tips[partition], f"the next frame {link.why}")
            tips[partition] = link.tip
            counts[partition] += 1
        for partition, tip in tips.items():
            if Reached.of(tip, counts[partition]) != self.end.journals.get(
                partition_name(partition)
            ):
                raise _broken(partition, tip, "it does not lead to the end that the backup records")

    def _records(self) -> Iterator[tuple[int, bytes]]:
        """Yield (kind, body)."""
        with self._path.open("rb") as file:
            file.readline()
            kind = _HEADER
            while kind != _END:
                size, kind = _RECORD.unpack(file.read(_RECORD.size))
                yield kind, file.read(size)


def _broken(partition: int, tip: Tip, evidence: str) -> InvalidBackupError:
    return InvalidBackupError(
        f"the hash chain of {partition_title(partition)} is broken at sequence {tip.sequence}: {evidence}"
    )


def _checked_seal(path: Path) -> bytes:
    """Return the checksum at the end of a file. Raise InvalidBackupError if it or the title is wrong."""
    seal = blake2b(digest_size=SEAL_BYTES)
    left = path.stat().st_size - SEAL_BYTES
    with path.open("rb") as file:
        _check_title(file.read(_TITLE_BYTES_MAX))
        file.seek(0)
        while left > 0:
            data = file.read(min(left, _READ_BYTES))
            if not data:
                break
            seal.update(data)
            left -= len(data)
        found = file.read(SEAL_BYTES)
    if left or found != seal.digest():
        raise InvalidBackupError(
            "its checksum does not match its content: it is damaged or cut off"
        )
    return found


def _check_title(first: bytes) -> None:
    title, _, _ = first.partition(b"\n")
    version = title.removeprefix(_TITLE)
    if not title.startswith(_TITLE) or not version.isdigit():
        raise InvalidBackupError("it is no backup of a wallet")
    if int(version) != VERSION:
        raise InvalidBackupError(
            f"it has the format version {int(version)}, and this program reads {VERSION}: use the"
            " version of ewallet that made it"
        )
