"""Counts what is read from files."""

import os
from collections.abc import Sequence

import pytest

BLOCK = 4_096


def counted_reads(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Return a list that receives the size of every positional read from now on.

    Reads may wait for the disk, so the counts don't depend on the page cache or the file system.
    """
    sizes: list[int] = []
    pread, preadv = os.pread, os.preadv

    def counted_pread(descriptor: int, size: int, offset: int) -> bytes:
        sizes.append(size)
        return pread(descriptor, size, offset)

    def counted_preadv(descriptor: int, buffers: Sequence[memoryview], offset: int, _: int) -> int:
        sizes.append(sum(map(len, buffers)))
        return preadv(descriptor, buffers, offset)

    monkeypatch.setattr(os, "pread", counted_pread)
    monkeypatch.setattr(os, "preadv", counted_preadv)
    return sizes
