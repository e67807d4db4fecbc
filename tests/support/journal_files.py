"""Read the messages of a stopped nats-server's stream from its files. This module is read-only.

A stream's folder (nats-server 2.15) holds its messages in blocks of up to 8 MiB: `msgs/1.blk`,
`msgs/2.blk`, … A block is a sequence of little-endian records:

    length 4 (bit 31: has headers)  | stream sequence 8 (bit 63: erased, bit 62: tombstone) |
    timestamp 8  | subject length 2 | subject | [headers length 4 | headers] | payload | checksum 8

The checksum is not verified, because a journal's hash chain already authenticates its frames.
"""

from collections.abc import Iterator
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple

_HEAD: Final = Struct("<IQqH")
_CHECKSUM_BYTES: Final = 8
_HAS_HEADERS: Final = 1 << 31
_IS_DELETED: Final = 1 << 63 | 1 << 62


class Record(NamedTuple):
    """One stored message of a stream."""

    stream_sequence: int
    payload: bytes


def stream_folders(store_dir: Path, stream: str) -> list[Path]:
    """Return the folders of a stream in a server's store, one for each NATS account that has it."""
    return sorted(store_dir.glob(f"jetstream/*/streams/{stream}"))


def block_paths(folder: Path) -> list[Path]:
    """Return the blocks of a stream in order."""
    return sorted(folder.glob("msgs/*.blk"), key=lambda path: int(path.stem))


def records_of(block: bytes) -> Iterator[Record]:
    """Yield the messages in a block, up to the first record whose lengths are wrong."""
    at = 0
    while at + _HEAD.size <= len(block):
        length, sequence, _at_ns, subject_bytes = _HEAD.unpack_from(block, at)
        begin, end = at + _HEAD.size + subject_bytes, at + length % _HAS_HEADERS
        if length >= _HAS_HEADERS:
            begin += 4 + int.from_bytes(block[begin : begin + 4], "little")
        if not begin + _CHECKSUM_BYTES <= end <= len(block):
            return
        if not sequence & _IS_DELETED:
            yield Record(sequence, block[begin : end - _CHECKSUM_BYTES])
        at = end
