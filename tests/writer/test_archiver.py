"""Old parts of a journal move from NATS to the archive, transparently to its consumers."""

import asyncio
from collections import Counter
from collections.abc import AsyncIterator, Callable
from itertools import count
from pathlib import Path

import pytest
from msgspec import structs

from contracts.chain import tip_after
from infra.backup.archive import Archive
from infra.backup.locations import Folder
from infra.broker.port import FatalBrokerError, JournalTruncatedError, StoredMessage
from infra.broker.verifier import BrokenChainError
from tests.full_disk import full_disk
from tests.infra.broker.implementations import IMPLEMENTATIONS, Connect
from tests.infra.broker.sample_journal import append, read, take
from tests.writer.archived_journal import (
    FRAMES,
    JOURNAL,
    MESSAGES,
    changed,
    fill,
    journal_of,
    wallet,
)
from writer.service.archiver import Archiver


@pytest.fixture
def archive(tmp_path: Path) -> Archive:
    """Two folders for parts of a few frames each. All but the newest frames leave NATS."""
    folders = tmp_path / "a", tmp_path / "b"
    for folder in folders:
        folder.mkdir()
    return Archive(tuple(map(Folder, folders)), keep_bytes=1_400, part_bytes=700)


@pytest.fixture(
    params=[
        pytest.param("memory", marks=pytest.mark.virtual_time),
        pytest.param("weather", marks=pytest.mark.virtual_time),
        pytest.param("nats", marks=pytest.mark.server),
    ]
)
async def connect(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Connect]:
    async with IMPLEMENTATIONS[request.param](tmp_path / "store") as connect:
        yield connect


def folders_of(archive: Archive) -> list[Path]:
    return [Path(str(location)) for location in archive.locations]


async def test_a_truncated_journal_is_read_whole_by_those_who_have_the_archive(
    connect: Connect, archive: Archive
) -> None:
    broker = await wallet(connect, archive)
    length = await fill(broker)
    before = await read(broker, length)
    behind = await broker.consume(JOURNAL, after=before[2])
    faults = dict[str, str]()
    archiver = Archiver(broker, archive, faults)
    assert await archiver.truncate_if_due(0)
    first_part = (await broker.extent(JOURNAL)).first
    while await archiver.truncate_if_due(0):
        pass
    extent = await broker.extent(JOURNAL)
    assert 1 < first_part < extent.first < extent.last == length
    assert not faults
    assert await read(broker, length) == before
    assert await take(behind, length - 3) == before[3:]
    for message in before:
        assert await broker.stored_message(JOURNAL, message.sequence) == message
    other = await connect()
    with pytest.raises(JournalTruncatedError, match="Set EWALLET_ARCHIVE to its bucket or folders"):
        await other.consume(JOURNAL, after=None)
    assert await other.stored_message(JOURNAL, length) == before[-1]
    await other.close()
    await broker.close()


@pytest.mark.parametrize("connect", [pytest.param("nats", marks=pytest.mark.server)], indirect=True)
async def test_a_journal_that_was_made_to_be_kept_whole_stays_whole(
    connect: Connect, archive: Archive
) -> None:
    broker = await wallet(connect, None)
    await fill(broker)
    faults = dict[str, str]()
    assert not await Archiver(broker, archive, faults).truncate_if_due(0)
    assert "created without EWALLET_ARCHIVE" in faults[JOURNAL]
    assert (await broker.extent(JOURNAL)).first == 1
    await broker.close()


@pytest.mark.parametrize(
    "connect", ["memory", pytest.param("nats", marks=pytest.mark.server)], indirect=True
)
async def test_messages_stay_in_nats_for_as_many_days_as_wanted(
    connect: Connect, archive: Archive
) -> None:
    broker = await wallet(connect, archive)
    await fill(broker)
    kept = structs.replace(archive, keep_days=1)
    assert not await Archiver(broker, kept, {}).truncate_if_due(0)
    assert await Archiver(broker, archive, {}).truncate_if_due(0)
    await broker.close()


@pytest.mark.parametrize("connect", ["memory"], indirect=True)
async def test_two_writers_that_both_think_they_lead_truncate_a_journal_as_one_would(
    connect: Connect, archive: Archive
) -> None:
    broker, other = await wallet(connect, archive), await wallet(connect, archive)
    length = await fill(broker)
    before = await read(broker, length)
    writers = [Archiver(each, archive, {}) for each in (broker, other)]
    while (await broker.extent(JOURNAL)).byte_count > 2_100:
        await asyncio.gather(*(writer.truncate_if_due(0) for writer in writers))
    assert await read(broker, length) == await read(other, length) == before
    await broker.close()
    await other.close()


@pytest.mark.parametrize("connect", ["memory"], indirect=True)
async def test_a_deletion_that_a_nats_crash_interrupted_is_completed(
    connect: Connect, archive: Archive
) -> None:
    broker = await wallet(connect, archive)
    length = await fill(broker)
    before = await read(broker, length)
    for folder in folders_of(archive):
        archive.store(Folder(folder), JOURNAL, before[:7])
    await broker.truncate(JOURNAL, 3)
    assert await Archiver(broker, archive, {}).truncate_if_due(0)
    assert (await broker.extent(JOURNAL)).first > 7
    assert await read(broker, length) == before
    await broker.close()


@pytest.mark.parametrize("connect", ["memory"], indirect=True)
async def test_nothing_is_deleted_while_a_folder_is_missing_or_full(
    connect: Connect, archive: Archive
) -> None:
    broker, (folder, other) = await wallet(connect, archive), folders_of(archive)
    await fill(broker)
    faults = dict[str, str]()
    archiver = Archiver(broker, archive, faults)
    away = folder.rename(folder.with_name("away"))
    assert not await archiver.truncate_if_due(0)
    assert "No such file" in faults[JOURNAL]
    away.rename(folder)
    with full_disk():
        assert not await archiver.truncate_if_due(0)
    assert f"{folder} can't be used (File too large" in faults[JOURNAL]
    assert await archiver.truncate_if_due(0)
    assert not faults
    first = (await broker.extent(JOURNAL)).first

    away = folder.rename(folder.with_name("away"))
    folder.mkdir()  # as a disk that is not mounted
    assert not await archiver.truncate_if_due(0)
    assert "is missing. Mount its disk" in faults[JOURNAL]
    folder.rmdir()
    away.rename(folder)
    (folder / JOURNAL / "1").write_bytes((other / JOURNAL / "1").read_bytes()[:100])
    (other / JOURNAL / "1").unlink()
    assert not await archiver.truncate_if_due(0)
    assert "can't be read from any location" in faults[JOURNAL]
    assert (await broker.extent(JOURNAL)).first == first
    await broker.close()


@pytest.mark.parametrize("connect", ["memory"], indirect=True)
async def test_a_journal_whose_hash_chain_is_broken_is_not_truncated(
    connect: Connect, archive: Archive
) -> None:
    broker = await wallet(connect, archive)
    length = 0
    for frame in (*FRAMES[:3], *FRAMES[4:] * 40):
        length = await append(broker, frame, length)
    faults = dict[str, str]()
    assert not await Archiver(broker, archive, faults).truncate_if_due(0)
    assert (
        "Partition 0: the hash chain of the journal EVT_0 is broken at sequence 6"
        in faults[JOURNAL]
    )
    await broker.close()


@pytest.mark.parametrize("connect", ["memory"], indirect=True)
async def test_a_damaged_part_is_read_from_the_other_folder_and_written_again(
    connect: Connect, archive: Archive
) -> None:
    broker = await wallet(connect, archive)
    length = await fill(broker)
    before = await read(broker, length)
    while await Archiver(broker, archive, {}).truncate_if_due(0):
        pass
    part, other, *_ = sorted((folders_of(archive)[0] / JOURNAL).iterdir())
    content = part.read_bytes()
    for damaged in (content[:5_000], b"", bytes(len(content)), other.read_bytes()):
        part.write_bytes(damaged)
        assert await read(broker, length) == before
        assert part.read_bytes() == content
    part.unlink()
    assert await read(broker, length) == before
    assert part.read_bytes() == content


@pytest.mark.virtual_time
@pytest.mark.parametrize("connect", ["memory"], indirect=True)
async def test_damage_to_one_copy_is_repaired_before_anything_reads_it(
    connect: Connect,
    archive: Archive,
    caplog: pytest.LogCaptureFixture,
    new_faults: Callable[[], Counter[str]],
) -> None:
    broker = await wallet(connect, archive)
    await fill(broker)
    faults, months = dict[str, str](), count(0, 30 * 86_400_000)
    archiver = Archiver(broker, archive, faults)
    while await archiver.truncate_if_due(0):
        pass

    async def pass_a_month() -> None:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(archiver.check(lambda: next(months)), timeout=61)

    copies = [folder / JOURNAL / "1" for folder in folders_of(archive)]
    content = copies[0].read_bytes()
    flipped = content[:500] + bytes([content[500] ^ 1]) + content[501:]
    for copy in copies:
        for damaged in (flipped, content[:5_000], b""):
            copy.write_bytes(damaged)
            caplog.clear()
            await pass_a_month()
            assert copy.read_bytes() == content
            assert str(copy) in caplog.text
    assert not faults

    for copy in copies:
        copy.write_bytes(b"")
    await pass_a_month()
    assert f"{JOURNAL}/1 can't be read from any location" in "".join(faults)
    assert new_faults().keys() >= {"repaired_block", "corrupt_archive_copy"}
    await broker.close()


def check_all(archive: Archive) -> None:
    for minute in range(4):
        archive.check(JOURNAL, minute)


@pytest.mark.parametrize("lost", [0, 1, 2])
def test_a_part_that_is_missing_in_both_folders_is_named(archive: Archive, lost: int) -> None:
    messages = MESSAGES
    for folder in folders_of(archive):
        for first in range(0, 12, 3):
            archive.store(Folder(folder), JOURNAL, messages[first : first + 3])
    check_all(archive)
    for folder in folders_of(archive):
        (folder / JOURNAL / str(3 * lost + 1)).unlink()
    with pytest.raises(FatalBrokerError, match=f"{JOURNAL}/{3 * lost + 1} can't be read"):
        check_all(archive)


@pytest.mark.parametrize("at", range(1, 11))
def test_the_periodic_check_finds_a_frame_that_was_changed_in_both_copies(
    archive: Archive, at: int
) -> None:
    messages = [*MESSAGES[:at], changed(MESSAGES[at]), *MESSAGES[at + 1 :]]
    for folder in folders_of(archive):
        for first in range(0, 12, 3):
            archive.store(Folder(folder), JOURNAL, messages[first : first + 3])
    sequence = tip_after(MESSAGES[at].data).sequence
    with pytest.raises(BrokenChainError, match=f"Partition 0: .* broken at sequence {sequence}:"):
        check_all(archive)


@pytest.mark.virtual_time
@pytest.mark.parametrize("connect", ["memory"], indirect=True)
async def test_the_periodic_check_compares_the_last_archived_frame_with_nats(
    connect: Connect, archive: Archive, new_faults: Callable[[], Counter[str]]
) -> None:
    broker, faults = await wallet(connect, archive), dict[str, str]()
    await fill(broker)
    archiver = Archiver(broker, archive, faults)
    assert await archiver.truncate_if_due(0)
    *part, last = archive.messages(JOURNAL, 1)
    for folder in folders_of(archive):
        (folder / JOURNAL / "1").unlink()
        archive.store(Folder(folder), JOURNAL, [*part, changed(last)])
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(archiver.check(lambda: 0), timeout=61)
    assert f"message {last.sequence} differs between the archive and NATS" in "".join(faults)
    assert new_faults() == {"damaged_journal": 1}
    await broker.close()


@pytest.mark.parametrize("other", ["EVT_1-100", "EVT_0-200"], ids=["partition", "wallet"])
def test_a_part_of_another_journal_counts_as_damaged(archive: Archive, other: str) -> None:
    first, second = (folder / "EVT_0-100" / "1" for folder in folders_of(archive))
    for folder in folders_of(archive):
        archive.store(Folder(folder), "EVT_0-100", MESSAGES[:3])
    archive.store(archive.locations[0], other, MESSAGES[:4])
    foreign = (folders_of(archive)[0] / other / "1").read_bytes()
    first.write_bytes(foreign)
    assert archive.messages("EVT_0-100", 1) == MESSAGES[:3]
    assert first.read_bytes() == second.read_bytes()
    first.write_bytes(foreign)
    second.unlink()
    with pytest.raises(FatalBrokerError, match=r"Partition 0: .* from stream sequence 1 on"):
        archive.messages("EVT_0-100", 1)


def test_a_part_that_differs_from_nats_is_never_replaced(archive: Archive) -> None:
    ours, theirs = ([StoredMessage(1, 5, "", frame)] for frame in FRAMES[:2])
    folder = folders_of(archive)[0]
    archive.store(Folder(folder), JOURNAL, theirs)
    with pytest.raises(FatalBrokerError, match="has other messages than NATS"):
        archive.store(Folder(folder), JOURNAL, ours)
    assert archive.messages(JOURNAL, 1) == theirs
    archive.store(archive.locations[1], JOURNAL, ours)
    with pytest.raises(FatalBrokerError, match="have different events"):
        archive.messages(JOURNAL, 1)


@pytest.mark.server
async def test_wallets_with_the_same_folders_never_mix(tmp_path: Path, archive: Archive) -> None:
    """This happens after a restore, or if a folder of another wallet is named by mistake."""
    journals = [FRAMES, journal_of([3, 2, 1] * 10)]
    for number, frames in enumerate(journals):
        async with IMPLEMENTATIONS["nats"](tmp_path / str(number)) as connect:
            broker = await wallet(connect, archive)
            for index, frame in enumerate(frames):
                await append(broker, frame, index)
            while await Archiver(broker, archive, {}).truncate_if_due(0):
                pass
            assert (await broker.extent(JOURNAL)).first > 1
            assert [each.data for each in await read(broker, len(frames))] == frames
            await broker.close()
