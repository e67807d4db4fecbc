r"""The backup file format, which is written and read sequentially.

    ewallet backup 1\n      magic string and format version
    record …                 4 bytes length, 1 byte kind, body
    32 bytes                 BLAKE2b-256 checksum of all preceding bytes

The first record is the header and the last is the end record; both are human-readable JSON. The
others are journal frames exactly as stored, each prefixed with a 2-byte partition number, in causal
order. Integers are big-endian.
"""

import struct
from collections import Counter, deque
from collections.abc import Iterator
from hashlib import blake2b
from pathlib import Path
from typing import BinaryIO, Final

import msgspec
from msgspec import Struct

from contracts.chain import Tip, Unchained, genesis, verify_frame
from contracts.partitions import all_partitions, partition_name, partition_title

VERSION: Final = 1
CHECKSUM_BYTES: Final = 32

_MAGIC: Final = b"ewallet backup "
_MAGIC_BYTES_MAX: Final = len(_MAGIC) + 8
_RECORD: Final = struct.Struct(">IB")
_PARTITION: Final = struct.Struct(">H")
_HEADER, _FRAME, _END = 1, 2, 3
_READ_BYTES: Final = 1_024 * 1_024


class InvalidBackupError(Exception):
    """The file is not a complete backup that this version can read. The message says why."""


class Header(Struct, frozen=True):
    """The wallet that was backed up."""

    begun_at: str
    """RFC 3339, by the clock of the machine that took the backup. Informational only."""
    partitions: int


class JournalEnd(Struct, frozen=True):
    """The end of one journal in the backup."""

    sequence: int
    hash: str
    epoch: int
    frames: int

    @classmethod
    def of(cls, tip: Tip, frames: int) -> "JournalEnd":
        """Describe the end of a journal by its tip and its number of frames."""
        return cls(tip.sequence, tip.hash.hex(), tip.epoch, frames)


class End(Struct, frozen=True):
    """A summary of the backup."""

    journals: dict[str, JournalEnd]
    """Name of a partition → end of its journal."""
    unfinished: int
    """The number of cross-partition transfers in flight. They resume after a restore."""


class BackupWriter:
    """Writes a backup to a file that is open for binary writing."""

    def __init__(self, file: BinaryIO, header: Header) -> None:
        self._file = file
        self._checksum = blake2b(digest_size=CHECKSUM_BYTES)
        self.byte_count = 0
        self._write(b"%b%d\n" % (_MAGIC, VERSION))
        self._record(_HEADER, msgspec.json.encode(header))

    def add(self, partition: int, data: bytes) -> None:
        """Write the next frame of a partition's journal."""
        self._record(_FRAME, _PARTITION.pack(partition) + data)

    def end(self, end: End) -> None:
        """Write the last record and the checksum."""
        self._record(_END, msgspec.json.encode(end))
        self._file.write(self._checksum.digest())
        self.byte_count += CHECKSUM_BYTES

    def _record(self, kind: int, body: bytes) -> None:
        self._write(_RECORD.pack(len(body), kind))
        self._write(body)

    def _write(self, data: bytes) -> None:
        self._file.write(data)
        self._checksum.update(data)
        self.byte_count += len(data)


class Backup:
    """A backup file whose checksum has been verified."""

    def __init__(self, path: Path) -> None:
        """Read the file once. Raise InvalidBackupError, OSError."""
        self._path = path
        self.checksum = _verified_checksum(path)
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
        """Check that each journal is an unbroken hash chain from genesis to the end record.

        A backup holds only chained frames, so none may be skipped. Raise InvalidBackupError or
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
            link = verify_frame(tips[partition], data)
            if isinstance(link, Unchained):
                raise _broken(partition, tips[partition], f"the next frame {link.reason}")
            tips[partition] = link.tip
            counts[partition] += 1
        for partition, tip in tips.items():
            if JournalEnd.of(tip, counts[partition]) != self.end.journals.get(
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
        f"the hash chain of {partition_title(partition)} is broken at sequence {tip.sequence}:"
        f" {evidence}"
    )


def _verified_checksum(path: Path) -> bytes:
    """Return the file's checksum. Raise InvalidBackupError if it or the magic string is wrong."""
    checksum = blake2b(digest_size=CHECKSUM_BYTES)
    left = path.stat().st_size - CHECKSUM_BYTES
    with path.open("rb") as file:
        _check_magic(file.read(_MAGIC_BYTES_MAX))
        file.seek(0)
        while left > 0:
            data = file.read(min(left, _READ_BYTES))
            if not data:
                break
            checksum.update(data)
            left -= len(data)
        found = file.read(CHECKSUM_BYTES)
    if left or found != checksum.digest():
        raise InvalidBackupError(
            "its checksum does not match its content: it is damaged or cut off"
        )
    return found


def _check_magic(first: bytes) -> None:
    title, _, _ = first.partition(b"\n")
    version = title.removeprefix(_MAGIC)
    if not title.startswith(_MAGIC) or not version.isdigit():
        raise InvalidBackupError("it is not a wallet backup")
    if int(version) != VERSION:
        raise InvalidBackupError(
            f"it has the format version {int(version)}, and this program reads {VERSION}: use the"
            " version of ewallet that made it"
        )
