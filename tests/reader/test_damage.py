"""A reader with damaged files keeps running and rebuilds them from the journal."""

import asyncio
import logging
import os
import shutil
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import pytest

from contracts.messages.queries import EntriesQuery
from contracts.subjects import journal_stream
from infra.runtime.process import FatalError
from infra.storage.partition_store import history_folder
from tests.reader.desk import stored_rows
from tests.reader.histories import ACCOUNT_IDS, busy_writer
from tests.reader.journal_writer import Writer
from tests.reader.running import Journals, Running, expected_results

DEADLINE_S = 60.0
"""Only reached if a test hangs."""


def _overwrite(path: Path) -> None:
    path.write_bytes(os.urandom(path.stat().st_size))


def _cut(path: Path) -> None:
    os.truncate(path, path.stat().st_size // 2)


def _files(folder: Path, kind: str) -> list[Path]:
    return sorted(history_folder(folder, 0, "reader").glob(f"{kind}*"))


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["snapshot", "segment", "ids"])
@pytest.mark.parametrize("damage", [_overwrite, _cut, Path.unlink])
async def test_a_reader_that_finds_its_files_damaged_rebuilds_them(
    tmp_path: Path, kind: str, damage: Callable[[Path], None]
) -> None:
    journals, writer = Journals(), busy_writer(300)
    await journals.append(writer.frames)
    async with Running(journals, tmp_path / "damaged") as reader:
        await reader.stores(60)
    shutil.copytree(tmp_path / "damaged", tmp_path / "whole")
    for path in _files(tmp_path / "damaged", kind):
        damage(path)
    async with Running(journals, tmp_path / "damaged") as reader:
        await _check(reader, writer)
    found, whole = (
        stored_rows(history_folder(tmp_path / each, 0, "reader")) for each in ("damaged", "whole")
    )
    count = min(len(found), len(whole))
    assert count
    assert found[:count] == whole[:count]


@pytest.mark.slow
async def test_files_that_are_damaged_under_a_running_reader_are_rebuilt_online(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, new_faults: Callable[[], Counter[str]]
) -> None:
    """Results are pushed and current balances are served throughout."""
    journals, writer = Journals(), busy_writer(400)
    async with Running(journals, tmp_path) as reader:
        half = len(writer.frames) // 2
        await journals.append(writer.frames[:half])
        await reader.stores(1)
        for path in _files(tmp_path, ""):
            with (
                suppress(FileNotFoundError),
                path.open("r+b") as file,
            ):  # compaction may have removed it
                file.write(os.urandom(path.stat().st_size))
        for frame in writer.frames[half:]:
            await journals.append([frame])
        await reader.reach(writer.tip.sequence)
        await _check(reader, writer)
        await reader.pushes(expected_results(writer))
    assert "history is damaged" in caplog.text
    assert new_faults()["corrupt_store"]
    async with Running(journals, tmp_path) as reader:
        await _check(reader, writer)


async def test_a_reader_that_cannot_use_its_folder_says_so(tmp_path: Path) -> None:
    obstacle = history_folder(tmp_path, 0, "reader")
    obstacle.parent.mkdir()
    obstacle.touch()
    with pytest.raises(ExceptionGroup) as rejection:
        async with Running(Journals(), tmp_path):
            pass
    assert rejection.group_contains(FatalError, match="can't be used")


async def test_a_partition_with_a_damaged_journal_leaves_the_others_alone(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    journals, writers = Journals(2), [busy_writer(50), Writer(1)]
    for writer in writers:
        await journals.append(writer.frames, writer.partition)
    async with Running(journals, tmp_path, partitions=2):
        pass
    journals.server.lose_tail(journal_stream(1), 1)
    with caplog.at_level(logging.ERROR):
        async with Running(journals, tmp_path, partitions=2) as reader:
            await _check(reader, writers[0])
            assert [each.partition for each in (await reader.status()).partitions] == [0]
    assert "Partition 1 is quarantined" in caplog.text


async def _check(reader: Running, writer: Writer) -> None:
    """Query every account's statement until the reader responds."""
    tip = writer.tip.sequence
    async with asyncio.timeout(DEADLINE_S):
        for account_id in ACCOUNT_IDS:
            page = None
            while page is None:
                with suppress(TimeoutError):
                    page = await reader.query(EntriesQuery(account_id, 500), timeout_s=0.1)
            assert page == writer.books.entries(account_id, 500, None, tip=tip)
