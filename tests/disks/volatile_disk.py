"""A disk with a volatile write cache, served as a single FUSE file.

    file system ─▶ loop device ─▶ this process ─▶ an image, which holds only what is durable

A write becomes durable at the next flush. At a power cut, each sector in the cache survives or not
at random, so writes are torn and reordered. `tests.disks.file_systems` runs this module.

The structures of the protocol are those of the kernel's include/uapi/linux/fuse.h, version 7.31.
"""

import errno
import mmap
import os
import random
import select
import stat
import sys
from contextlib import suppress
from enum import Enum, IntEnum
from struct import Struct
from typing import Final

_SECTOR_BYTES: Final = 512
_PAGE_BYTES: Final = 4_096
_WRITE_BYTES_MAX: Final = 128 * 1_024
_CUT_CHANCE: Final = 0.005
"""The chance that `Command.CUT_IN_A_FLUSH` interrupts an empty flush. Each cached write adds as
much again, so that most cuts have something to tear.
"""

_REQUEST: Final = Struct("<4xIQ24x")  # fuse_in_header: opcode, request id
_RESPONSE: Final = Struct("<IiQ")  # fuse_out_header: length, error, request id
_RANGE: Final = Struct("<8xQI20x")  # fuse_read_in and fuse_write_in: offset, size
_WRITTEN: Final = Struct("<I4x")  # fuse_write_out: size
_INIT: Final = Struct("<II4xI4xI40x")  # fuse_init_out: major, minor, flags, max_write
_ATTRIBUTES: Final = Struct("<24xQ44xII20x")  # fuse_attr_out: size, mode, nlink
_OPENED: Final = bytes(16)  # fuse_open_out
_BIG_WRITES: Final = 1 << 5


class Command(Enum):
    """A byte on standard input. After a cut, the process prints a line and serves nothing."""

    CUT_NOW = b"n"
    CUT_IN_A_FLUSH = b"f"
    """Between flushes the cache is mostly empty, and there would be nothing to tear."""
    RELEASE = b"r"
    """Serve again, so that killed processes can exit. Nothing more becomes durable."""


class _Opcode(IntEnum):
    GETATTR = 3
    OPEN = 14
    READ = 15
    WRITE = 16
    FSYNC = 20
    INIT = 26


class _Disk:
    def __init__(self, image: str, *, is_lying: bool) -> None:
        self._image = os.open(image, os.O_RDWR)
        self._visible = mmap.mmap(self._image, 0, access=mmap.ACCESS_COPY)
        self._cache: list[tuple[int, bytes]] = []
        self._discards_writes = is_lying
        self._is_cut_due = False

    def obey(self, command: Command) -> None:
        if command is Command.CUT_NOW:
            self._cut()
        else:
            self._is_cut_due = True

    def respond(self, opcode: int, body: bytes) -> bytes | None:
        """Return the body of the response, or None if the operation is not supported."""
        response: bytes | None
        match opcode:
            case _Opcode.INIT:
                response = _INIT.pack(7, 31, _BIG_WRITES, _WRITE_BYTES_MAX)
            case _Opcode.GETATTR:
                response = _ATTRIBUTES.pack(len(self._visible), stat.S_IFREG | 0o600, 1)
            case _Opcode.OPEN:
                response = _OPENED
            case _Opcode.READ:
                offset, size = _RANGE.unpack_from(body)
                response = self._visible[offset : offset + size]
            case _Opcode.WRITE:
                offset, size = _RANGE.unpack_from(body)
                self._write(offset, body[_RANGE.size :])
                response = _WRITTEN.pack(size)
            case _Opcode.FSYNC:
                self._flush()
                response = b""
            case _:
                response = None
        return response

    def _write(self, offset: int, data: bytes) -> None:
        self._visible[offset : offset + len(data)] = data
        if not self._discards_writes:
            self._cache.append((offset, data))

    def _flush(self) -> None:
        chance = _CUT_CHANCE * (1 + len(self._cache))
        if self._is_cut_due and random.random() < chance:
            self._cut()
        for offset, data in self._cache:
            os.pwrite(self._image, data, offset)
        self._cache.clear()

    def _cut(self) -> None:
        size = random.choice([_SECTOR_BYTES, _PAGE_BYTES])
        sectors = [
            (offset + start, data[start : start + size])
            for offset, data in self._cache
            for start in range(0, len(data), size)
        ]
        survivors = random.sample(sectors, random.randint(0, len(sectors)))
        for offset, data in survivors:
            os.pwrite(self._image, data, offset)
        self._cache.clear()
        self._discards_writes = True
        self._is_cut_due = False
        print(f"{len(survivors)} of {len(sectors)} cached sectors of {size} B survived", flush=True)  # noqa: T201
        os.read(sys.stdin.fileno(), 1)  # Command.RELEASE


def _serve(fuse: int, disk: _Disk) -> None:
    """Serve until standard input ends or the file is unmounted."""
    commands = sys.stdin.fileno()
    while True:
        readable, _, _ = select.select([commands, fuse], [], [])
        if commands in readable:
            command = os.read(commands, 1)
            if not command:
                return
            disk.obey(Command(command))
            continue
        try:
            request = os.read(fuse, 2 * _WRITE_BYTES_MAX)
        except OSError as error:
            if error.errno in {errno.ENODEV, errno.ECONNABORTED}:
                return
            raise
        opcode, request_id = _REQUEST.unpack_from(request)
        body = disk.respond(opcode, request[_REQUEST.size :])
        if body is None:
            response = _RESPONSE.pack(_RESPONSE.size, -errno.ENOSYS, request_id)
        else:
            response = _RESPONSE.pack(_RESPONSE.size + len(body), 0, request_id) + body
        with suppress(FileNotFoundError):  # nothing waits for this response
            os.write(fuse, response)


if __name__ == "__main__":
    descriptor, image_path, honesty = sys.argv[1:]
    _serve(int(descriptor), _Disk(image_path, is_lying=honesty == "lying"))
