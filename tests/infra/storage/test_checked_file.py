"""A checked file returns what was written, whatever happens to a part of it."""

import os
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from infra.storage.checked_file import CheckedFile, CorruptFileError, write_file
from tests.infra.storage.reads import BLOCK, counted_reads

STRIPE = 4_127_616
"""Bytes of content before the first parity."""


def written(path: Path, size: int, parts: int = 3) -> bytes:
    """Write random content in some parts, and return it."""
    content = Random(size).randbytes(size)
    step = size // parts + 1
    write_file(path, (content[at : at + step] for at in range(0, size, step)))
    return content


def damage(path: Path, at: int, size: int = 1) -> None:
    """Change bytes of a file."""
    with path.open("r+b") as file:
        file.seek(at)
        old = file.read(size)
        file.seek(at)
        file.write(bytes(byte ^ 0x10 for byte in old))


@pytest.mark.parametrize("size", [1, 4_091, 4_092, 4_093, 100_000, STRIPE, 2 * STRIPE + 5])
def test_any_part_of_the_content_can_be_read(tmp_path: Path, size: int) -> None:
    content = written(tmp_path / "file", size)
    file, rng = CheckedFile(tmp_path / "file"), Random(1)
    assert file.read(0, size) == content
    for _ in range(30):
        at = rng.randrange(size)
        length = rng.choice([0, 1, 29, 5_000])
        assert file.read(at, min(length, size - at)) == content[at : at + length]


def test_every_flipped_bit_is_repaired_on_read(tmp_path: Path) -> None:
    path = tmp_path / "file"
    content = written(path, 5 * 4_092)
    before = path.read_bytes()
    for at in range(0, 5 * BLOCK, 137):
        damage(path, at)
        assert CheckedFile(path).read(0, len(content)) == content
        assert path.read_bytes() == before, "also on the disk"


def _contents_at(file: CheckedFile, offsets: list[int]) -> Iterator[bytearray]:
    return (block[:4_092] for block in file.blocks_at(offsets))


def test_single_blocks_are_verified_and_repaired_like_any_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "file"
    content = written(path, STRIPE + 5 * 4_092)
    file, reads = CheckedFile(path), counted_reads(monkeypatch)
    offsets = [9, 4_091, 4_092, STRIPE + 9, STRIPE - 4_092]
    expected = [content[at - at % 4_092 :][:4_092] for at in offsets]
    assert [*_contents_at(file, offsets)] == expected
    assert reads == [BLOCK] * 4
    for at in (10, BLOCK + 10, 1_024 * BLOCK + 10):
        damage(path, at)
    assert [*_contents_at(file, offsets)] == expected
    with pytest.raises(CorruptFileError, match="truncated"):
        next(file.blocks_at([len(content) + 5 * 4_092]))


@pytest.mark.skipif(not hasattr(os, "posix_fadvise"), reason="needs readahead advice")
def test_blocks_that_are_not_cached_are_read_ahead_together(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    content, advised = written(tmp_path / "file", 9 * 4_092), list[tuple[int, int]]()

    def not_cached(*_: object) -> int:
        raise BlockingIOError

    monkeypatch.setattr(os, "preadv", not_cached)
    monkeypatch.setattr(os, "posix_fadvise", lambda _, at, size, __: advised.append((at, size)))
    found = _contents_at(CheckedFile(tmp_path / "file"), [8 * 4_092, 4_090, 9])
    assert next(found) == content[8 * 4_092 :]
    assert advised == [(8 * BLOCK, BLOCK), (0, BLOCK)]
    assert [*found] == [content[:4_092]] * 2
    assert len(advised) == 2


def test_lost_consecutive_blocks_are_repaired_in_any_stripe(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    path = tmp_path / "file"
    content = written(path, STRIPE + 300_000)
    for at in (0, 700 * BLOCK + 5, 1_024 * BLOCK, 1_060 * BLOCK + 9):
        damage(path, at, 15 * BLOCK)
        assert CheckedFile(path).read(0, len(content)) == content
    assert "Check this disk" in caplog.text


def test_irreparable_corruption_is_reported_and_never_returned_as_content(tmp_path: Path) -> None:
    path = tmp_path / "file"
    content = written(path, 60 * 4_092)
    damage(path, 3 * BLOCK)
    damage(path, 19 * BLOCK)  # it shares its parity with the other one
    file = CheckedFile(path)
    assert file.read(0, 4_092) == content[:4_092]
    for at in (3, 19):
        with pytest.raises(CorruptFileError, match=str(path)):
            file.read(at * 4_092, 10)


def test_a_stale_block_of_an_older_file_counts_as_corrupt(tmp_path: Path) -> None:
    """A power cut may lose data that a disk has not written yet."""
    path = tmp_path / "file"
    written(path, 40 * 4_092 - 1)
    old = path.read_bytes()
    content = written(path, 40 * 4_092)
    new = path.read_bytes()
    path.write_bytes(new[: 5 * BLOCK] + old[5 * BLOCK : 6 * BLOCK] + new[6 * BLOCK :])
    assert CheckedFile(path).read(0, len(content)) == content
    path.write_bytes(new[: 5 * BLOCK] + old[5 * BLOCK : 30 * BLOCK] + new[30 * BLOCK :])
    with pytest.raises(CorruptFileError):
        CheckedFile(path).read(5 * 4_092, 4_092)


def test_a_failed_write_leaves_no_partial_file(tmp_path: Path) -> None:
    """Otherwise it would keep a full disk full."""

    def content() -> Iterator[bytes]:
        yield bytes(2 * STRIPE)
        raise OSError(28, "No space left on device")

    with pytest.raises(OSError, match="No space"):
        write_file(tmp_path / "file", content())
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize("blocks", [0, 3, 17, 20])
def test_a_truncated_file_is_corrupt(tmp_path: Path, blocks: int) -> None:
    path = tmp_path / "file"
    content = written(path, 5 * 4_092)
    path.write_bytes(path.read_bytes()[: blocks * BLOCK])
    with pytest.raises(CorruptFileError):
        CheckedFile(path).read(0, len(content))


def test_a_deleted_file_stays_readable(tmp_path: Path) -> None:
    path = tmp_path / "file"
    content = written(path, STRIPE + 1)
    file = CheckedFile(path)
    path.unlink()
    assert file.read(0, len(content)) == content
