"""Checksummed files that detect corruption on read and repair it from parity.

    block     4,092 bytes of content and a CRC-32
    stripe    up to 1,008 such blocks, followed by 16 parity blocks

Parity is interleaved: each parity block is the XOR of every 16th block of its stripe, and can
reconstruct any one of them. A stripe therefore survives the loss of 64 KiB of consecutive blocks.

After a power cut, a disk may return a stale block of an older file. Checksums are therefore seeded
with the file's salt, derived from its first block, so a block of another file counts as corrupt.
"""

import fcntl
import logging
import os
import stat
import sys
import zlib
from abc import ABC, abstractmethod
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from errno import EACCES, EINVAL, ENOTSUP, ENOTTY, EROFS
from io import UnsupportedOperation
from pathlib import Path
from typing import BinaryIO, Final

import numpy as np
from numpy.typing import NDArray

from infra.storage.integrity import Fault, count_fault

_log = logging.getLogger(__name__)

_BLOCK_BYTES: Final = 4_096
_CHECKSUM_BYTES: Final = 4
CONTENT_BYTES: Final = _BLOCK_BYTES - _CHECKSUM_BYTES
"""Content of one block, which is the least that a read verifies."""
_PARITY_BLOCKS: Final = 16
_CONTENT_BLOCKS: Final = 63 * _PARITY_BLOCKS
"""Content blocks in a full stripe."""
_STRIPE_BLOCKS: Final = _CONTENT_BLOCKS + _PARITY_BLOCKS
_CRC_RESIDUE: Final = 0x2144_DF1C
"""The CRC-32 of any content followed by its own CRC-32."""
_NO_WAIT: Final[int] = getattr(os, "RWF_NOWAIT", 0)
"""On Linux, makes a read fail instead of waiting for the disk."""


def sync_file(descriptor: int) -> None:
    """Make what was written to an open file survive a power cut. Raise OSError.

    On macOS, fsync(2) leaves the data in the drive's cache, and only F_FULLFSYNC flushes that.
    """
    os.fsync(descriptor)
    if full_sync := getattr(fcntl, "F_FULLFSYNC", None):
        try:
            fcntl.fcntl(descriptor, full_sync)
        except OSError as error:
            if error.errno not in {EINVAL, ENOTSUP, ENOTTY}:  # some file systems lack it
                raise


def sync_folder(folder: Path) -> None:
    """Fsync a folder, so that its entries survive a power cut."""
    descriptor = os.open(folder, os.O_RDONLY)
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)


def make_folder(folder: Path, mode: int = 0o777) -> None:
    """Create a folder and its parents if they are missing, so that they survive a power cut."""
    missing = [each for each in (folder, *folder.parents) if not each.exists()]
    folder.mkdir(mode, parents=True, exist_ok=True)
    for each in missing:
        sync_folder(each.parent)


def sync_output(output: BinaryIO) -> None:
    """Flush a stream such as stdout, and fsync it if it is a regular file."""
    output.flush()
    with suppress(UnsupportedOperation):  # it has no descriptor
        if stat.S_ISREG(os.fstat(output.fileno()).st_mode):
            sync_file(output.fileno())


class CorruptFileError(Exception):
    """Part of a file is lost and can't be reconstructed from parity. The message names the file."""


class MissingFileError(CorruptFileError):
    """The whole file is lost, or was never written."""


class NotCachedError(Exception):
    """A read would wait for the disk or build an index, which `page_cache_only` forbids."""


_IS_CACHE_ONLY: Final = ContextVar("is_cache_only", default=False)


@contextmanager
def page_cache_only() -> Iterator[None]:
    """Make this thread's reads raise NotCachedError instead of waiting for the disk."""
    token = _IS_CACHE_ONLY.set(True)
    try:
        yield
    finally:
        _IS_CACHE_ONLY.reset(token)


def check_may_block() -> None:
    """Raise NotCachedError within `page_cache_only`. Call it before work as slow as a disk."""
    if _IS_CACHE_ONLY.get():
        raise NotCachedError


@contextmanager
def new_file(path: Path) -> Iterator[BinaryIO]:
    """Write a file atomically: it is renamed to `path` once all of it is durable."""
    temporary = path.with_name(f"{path.name}.new")
    try:
        with temporary.open("wb") as file:
            yield file
            file.flush()
            sync_file(file.fileno())
    except BaseException:
        temporary.unlink(missing_ok=True)  # it may have filled the disk
        raise
    temporary.replace(path)
    sync_folder(path.parent)


def write_file(path: Path, content: Iterable[bytes]) -> None:
    """Write a new file with checksums and parity."""
    with new_file(path) as file:
        for stripe in stripes(content):
            file.write(stripe)
            file.flush()
            sync_file(file.fileno())  # per stripe, because NATS may be waiting for the same disk


def stripes(content: Iterable[bytes]) -> Iterator[memoryview]:
    """Yield the content with checksums and parity. Each stripe is valid only until the next."""
    salt, buffer = 0, np.empty((_STRIPE_BLOCKS, _BLOCK_BYTES), np.uint8)
    for number, part in enumerate(_parts(content, _CONTENT_BLOCKS * CONTENT_BYTES)):
        if number == 0:
            salt = zlib.crc32(bytes(part[:CONTENT_BYTES]).ljust(CONTENT_BYTES, b"\0"))
        yield _stripe(part, number * _CONTENT_BLOCKS, salt, buffer)


class CheckedContent(ABC):
    """Reads what `stripes` made, from wherever it is stored."""

    def __init__(self, name: str, size: int) -> None:
        """`size` is the stored size in bytes. Raise CorruptFileError."""
        self.name = name
        self.size = size
        full, rest = divmod(size // _BLOCK_BYTES, _STRIPE_BLOCKS)
        self._block_count = full * _CONTENT_BLOCKS + max(rest - _PARITY_BLOCKS, 0)
        self.salt = 0
        """Distinguishes this file from others. The first block's checksum is unsalted."""
        self.salt = zlib.crc32(self.read(0, CONTENT_BYTES))

    @abstractmethod
    def _pread(self, position: int, count: int) -> bytes:
        """Return `count` stored blocks from block `position` on, with zeros for unreadable ones."""

    @abstractmethod
    def _write_back(self, position: int, block: bytes) -> None:
        """Replace a stored block with its repaired content, if possible."""

    def read(self, at: int, size: int) -> bytes:
        """Return `size` bytes of content from offset `at`. Raise CorruptFileError."""
        first, end = at // CONTENT_BYTES, -(-(at + size) // CONTENT_BYTES)
        if end > self._block_count:
            raise CorruptFileError(f"{self.name} is truncated")
        content = b"".join(self._contents(first, end))
        start = at - first * CONTENT_BYTES
        return content[start : start + size]

    def scrub(self) -> None:
        """Verify all content, and repair what the parity allows. Raise CorruptFileError."""
        for _ in self._contents(0, self._block_count):
            pass

    def _contents(self, first: int, end: int) -> Iterator[bytes | memoryview]:
        """Yield the verified content of the blocks in [first, end)."""
        while first < end:
            count = min(end - first, _CONTENT_BLOCKS - first % _CONTENT_BLOCKS)
            blocks = memoryview(self._raw(first, count))
            for number in range(first, first + count):
                block, blocks = blocks[:_BLOCK_BYTES], blocks[_BLOCK_BYTES:]
                is_intact = _is_intact(block, number, self.salt)
                yield block[:CONTENT_BYTES] if is_intact else self._repair(number)
            first += count

    def _raw(self, number: int, count: int = 1) -> bytes:
        """Return consecutive blocks of one stripe, unverified."""
        stripe, position = divmod(number, _CONTENT_BLOCKS)
        return self._pread(stripe * _STRIPE_BLOCKS + position, count)

    def _repair(self, number: int) -> bytes:
        """Reconstruct a block, write it back, and return its content. Raise CorruptFileError."""
        stripe, position = divmod(number, _CONTENT_BLOCKS)
        start = stripe * _STRIPE_BLOCKS
        count = min(_CONTENT_BLOCKS, self._block_count - stripe * _CONTENT_BLOCKS)
        parity_block = position % _PARITY_BLOCKS
        restored = np.zeros(_BLOCK_BYTES, np.uint8)
        for other in (*range(parity_block, count, _PARITY_BLOCKS), count + parity_block):
            if other != position:
                restored ^= np.frombuffer(self._pread(start + other, 1), np.uint8)
        block = restored.tobytes()
        content = block[:CONTENT_BYTES]
        if not _is_intact(block, number, self.salt):
            raise CorruptFileError(
                f"{self.name} is damaged at byte {(start + position) * _BLOCK_BYTES}"
            )
        self._write_back(start + position, block)
        count_fault(Fault.REPAIRED_BLOCK)
        _log.warning(
            "%s was damaged at byte %s and has been repaired. Check this disk.",
            self.name,
            (start + position) * _BLOCK_BYTES,
        )
        return content


class CheckedFile(CheckedContent):
    """A file written by `write_file`, open for reading. Thread-safe.

    It stays readable after it is deleted, and is closed when its last reference is dropped.
    """

    def __init__(self, path: Path) -> None:
        """Open the file. Raise CorruptFileError if it is missing or unreadable."""
        self.path = path
        try:
            self._descriptor = _open(path)
        except FileNotFoundError as error:
            raise MissingFileError(f"{path} is missing") from error
        super().__init__(str(path), os.fstat(self._descriptor).st_size)

    def __del__(self) -> None:
        with suppress(AttributeError):  # it was never opened
            os.close(self._descriptor)

    def blocks_at(self, offsets: Sequence[int]) -> Iterator[bytearray]:
        """Yield the verified block that contains each offset. Raise CorruptFileError.

        The blocks share one buffer, so each is valid only until the next. A cached block takes one
        system call, which consecutive offsets share. When a block is not in the page cache, all
        remaining ones are read ahead concurrently.
        """
        block, current, is_cached = bytearray(_BLOCK_BYTES), -1, True
        buffers, descriptor, salt = [block], self._descriptor, self.salt
        for index, at in enumerate(offsets):
            if (number := at // CONTENT_BYTES) != current:
                current, count = number, 0
                position = number + number // _CONTENT_BLOCKS * _PARITY_BLOCKS
                try:
                    if is_cached and number < self._block_count:
                        count = os.preadv(descriptor, buffers, position * _BLOCK_BYTES, _NO_WAIT)
                except OSError:
                    is_cached = False
                    self._prefetch(offsets[index:])
                if count != _BLOCK_BYTES or not _is_intact(block, number, salt):
                    # This read may wait for the disk, and repairs a damaged block.
                    block[:CONTENT_BYTES] = self.read(number * CONTENT_BYTES, CONTENT_BYTES)
            yield block

    def _prefetch(self, offsets: Sequence[int]) -> None:
        """Advise the kernel to read the blocks at these offsets ahead, where that is supported."""
        if sys.platform != "darwin" and hasattr(os, "posix_fadvise"):
            for number in dict.fromkeys(at // CONTENT_BYTES for at in offsets):
                start = (number + number // _CONTENT_BLOCKS * _PARITY_BLOCKS) * _BLOCK_BYTES
                os.posix_fadvise(self._descriptor, start, _BLOCK_BYTES, os.POSIX_FADV_WILLNEED)

    def _pread_cached(self, position: int, count: int) -> bytes:
        blocks, at = bytearray(count * _BLOCK_BYTES), position * _BLOCK_BYTES
        try:
            if _NO_WAIT and os.preadv(self._descriptor, [blocks], at, _NO_WAIT) == len(blocks):
                return bytes(blocks)
        except OSError:  # also raised if the file system doesn't support the flag
            pass
        raise NotCachedError

    def _pread(self, position: int, count: int) -> bytes:
        if _IS_CACHE_ONLY.get():
            return self._pread_cached(position, count)
        try:
            blocks = os.pread(self._descriptor, count * _BLOCK_BYTES, position * _BLOCK_BYTES)
        except OSError as error:
            _log.warning("%s can't be read in full: %s", self.path, error)
            if count > 1:  # one bad sector must not hide the others
                return b"".join(self._pread(position + number, 1) for number in range(count))
            blocks = b""
        return blocks.ljust(count * _BLOCK_BYTES, b"\0")

    def _write_back(self, position: int, block: bytes) -> None:
        with suppress(OSError):
            os.pwrite(self._descriptor, block, position * _BLOCK_BYTES)


class CheckedBytes(CheckedContent):
    """A downloaded copy of such a file. Reads repair `data`, and then set `is_repaired`."""

    def __init__(self, name: str, data: bytes) -> None:
        self.data = bytearray(data)
        self.is_repaired = False
        super().__init__(name, len(data))

    def _pread(self, position: int, count: int) -> bytes:
        blocks = memoryview(self.data)[position * _BLOCK_BYTES : (position + count) * _BLOCK_BYTES]
        return bytes(blocks).ljust(count * _BLOCK_BYTES, b"\0")

    def _write_back(self, position: int, block: bytes) -> None:
        self.data[position * _BLOCK_BYTES : (position + 1) * _BLOCK_BYTES] = block
        self.is_repaired = True


def _open(path: Path) -> int:
    """Open a file read-write so that it can be repaired, or read-only if that is denied."""
    try:
        return os.open(path, os.O_RDWR | os.O_CLOEXEC)
    except OSError as error:
        if error.errno not in (EACCES, EROFS):
            raise
        return os.open(path, os.O_RDONLY | os.O_CLOEXEC)


def _parts(content: Iterable[bytes], size: int) -> Iterator[memoryview]:
    """Regroup the content into parts of `size` bytes. The last one may be shorter."""
    pending: list[bytes | memoryview] = []
    pending_size = 0
    for chunk in content:
        pending.append(chunk)
        pending_size += len(chunk)
        if pending_size >= size:
            rest = memoryview(b"".join(pending))
            while len(rest) >= size:
                yield rest[:size]
                rest = rest[size:]
            pending, pending_size = [rest], len(rest)
    if pending_size:
        yield memoryview(b"".join(pending))


def _stripe(content: memoryview, first: int, salt: int, buffer: NDArray[np.uint8]) -> memoryview:
    """Build a stripe's blocks and parity in `buffer`. `first` is the number of its first block."""
    count = -(-len(content) // CONTENT_BYTES)
    stripe = buffer[: count + _PARITY_BLOCKS]
    blocks, parity = stripe[:count], stripe[count:]
    full, last = np.split(np.frombuffer(content, np.uint8), [(count - 1) * CONTENT_BYTES])
    blocks[:-1, :CONTENT_BYTES] = full.reshape(-1, CONTENT_BYTES)
    blocks[-1, : len(last)], blocks[-1, len(last) :] = last, 0
    data = stripe.data.cast("B")
    starts = enumerate(range(0, count * _BLOCK_BYTES, _BLOCK_BYTES), first)
    sums = [_checksum(data[at : at + CONTENT_BYTES], number, salt) for number, at in starts]
    blocks[:, CONTENT_BYTES:] = np.frombuffer(b"".join(sums), np.uint8).reshape(count, -1)
    for n, block in enumerate(parity):
        np.bitwise_xor.reduce(blocks[n::_PARITY_BLOCKS], axis=0, out=block)
    return data


def _checksum(content: bytes | memoryview, number: int, salt: int) -> bytes:
    """Return a block's checksum, seeded with the file's salt and the block's number."""
    seed = number + salt if number else 0
    return zlib.crc32(content, seed & 0xFFFF_FFFF).to_bytes(_CHECKSUM_BYTES, "little")


def _is_intact(block: bytes | bytearray | memoryview, number: int, salt: int) -> bool:
    """Return whether a block ends with its `_checksum`."""
    return zlib.crc32(block, (number + salt) & 0xFFFF_FFFF if number else 0) == _CRC_RESIDUE
