"""Only a complete and undamaged backup can be restored."""

from collections.abc import Callable
from pathlib import Path

import pytest

from ewallet.backup.file import Backup, InvalidBackupError
from tests.ewallet.backup.backup_world import (
    HEADER,
    PARTITIONS,
    Frames,
    History,
    by_partition,
    cut_of,
    end_of,
    sealed,
)
from tests.writer.world import opened, transfer


@pytest.fixture
async def frames() -> Frames:
    """All frames of a wallet with a finished and an unfinished transfer, causes first."""
    world = History(PARTITIONS)
    ids = opened(world, alice=0, bob=1)
    world.command(transfer(ids["alice"], ids["bob"], 30, "t1"))
    world.settle()
    world.command(transfer(ids["bob"], ids["alice"], 10, "t2"))
    return await cut_of(by_partition(world.written))


@pytest.fixture
def why(tmp_path: Path) -> Callable[[bytes], str | None]:
    """Return a function that says why bytes are not a valid backup, or None."""

    def tried(data: bytes) -> str | None:
        path = tmp_path / "a.backup"
        path.write_bytes(data)
        try:
            Backup(path)
        except InvalidBackupError as reason:
            return str(reason)
        return None

    return tried


Why = Callable[[bytes], str | None]


async def test_an_intact_backup_yields_every_frame(frames: Frames, tmp_path: Path) -> None:
    path = tmp_path / "a.backup"
    path.write_bytes(sealed(frames))
    backup = Backup(path)
    assert backup.header == HEADER
    assert list(backup.frames()) == frames
    assert backup.end == end_of(frames)


async def test_a_flipped_bit_in_any_byte_is_found(frames: Frames, why: Why) -> None:
    whole = sealed(frames)
    assert why(whole) is None
    for at in range(len(whole)):
        damaged = bytearray(whole)
        damaged[at] ^= 1 << (at % 8)
        assert why(bytes(damaged)) is not None, at


async def test_missing_and_additional_bytes_are_found(frames: Frames, why: Why) -> None:
    whole = sealed(frames)
    for length in range(len(whole)):
        assert why(whole[:length]) is not None, length
    assert why(whole + b"\0") is not None


async def test_another_version_is_named(frames: Frames, why: Why) -> None:
    reason = why(sealed(frames).replace(b"backup 1\n", b"backup 2\n", 1))
    assert reason is not None
    assert "version 2, and this program reads 1" in reason
    assert why(b"PK\3\4 an archive") == "it is not a wallet backup"
