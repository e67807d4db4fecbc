"""A consumer crosses from the archive to NATS, which may not be ready for it."""

from pathlib import Path

import pytest

from contracts.messages.commands import OpenAccount
from contracts.messages.events import AccountOpened
from contracts.subjects import journal_stream
from infra.backup.archive import Archive
from infra.backup.locations import Folder
from infra.broker.port import Consumer, NoResponseError, StoredMessage
from tests.writer.one_partition import OnePartition

pytestmark = pytest.mark.virtual_time

JOURNAL = journal_stream(0)


async def test_a_service_waits_for_its_consumer_at_the_end_of_the_archive(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Only a writer creates a reader's consumer, and after a restore the reader may be first."""
    world = OnePartition(tmp_path)
    async with world.writer():
        for number in 1, 2:
            await world.send(OpenAccount(f"a{number}", "USD", 0))
            await world.until(AccountOpened, number)
    part = [each.without_note() for each in world.server.streams[JOURNAL].messages][:2]
    broker = world.server.connect()
    archive = broker.archive = Archive(Folder(tmp_path))
    archive.store((await broker.extent(JOURNAL)).archived_as, part)
    await broker.truncate(JOURNAL, 2)
    broker.waits_for_archive = True
    consume = broker._consume  # noqa: SLF001
    faults = [NoResponseError("no writer is running")] * 2

    async def unanswered_at_first(stream: str, *, after: StoredMessage | None) -> Consumer:
        if after and faults:
            raise faults.pop()
        return await consume(stream, after=after)

    monkeypatch.setattr(broker, "_consume", unanswered_at_first)
    consumer = await broker.consume(JOURNAL, after=None)
    sequences = []
    async for messages in consumer:
        sequences += [each.sequence for each in messages]
        if sequences[-1] > len(part):
            await consumer.close()
    assert sequences == [1, 2, 3]
    assert not faults
