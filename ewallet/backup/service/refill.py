"""Finds the holes in a backup, and refills those whose frames NATS still has."""

import logging
from contextlib import suppress
from functools import partial

from contracts.chain import genesis, tip_after
from contracts.slot_map import SlotMap
from contracts.subjects import journal_stream
from ewallet.backup.stored_cuts import Cut, JournalCut
from infra.backup.archive import Archive, in_archive_thread
from infra.backup.inventory import missing_parts, record_parts
from infra.broker.port import Broker, BrokerError, FatalBrokerError, StoredMessage
from infra.broker.verifier import ChainVerifier

_log = logging.getLogger(__name__)


async def refill(broker: Broker, archive: Archive, cut: Cut, secret: str) -> list[tuple[str, int]]:
    """Store lost parts again, update the inventory, and return the `missing_parts` that remain.

    Raise FatalError, BrokerError, CorruptFileError or OSError.
    """
    partitions = {journal.name: partition for partition, journal in cut.journals.items()}
    check = partial(missing_parts, archive, cut.timeline, partitions, secret)
    lost = set(await in_archive_thread(check))
    for partition, journal in cut.journals.items():
        if first := await _unreadable_oldest(broker, archive, partition, journal):
            lost.add((journal.name, first))
    for name, first in sorted(lost):
        if await store_part(broker, archive, cut.slots, partitions[name], first):
            _log.warning("%s/%s was lost, and has been stored again from NATS.", name, first)
    await in_archive_thread(record_parts, archive, cut.timeline, partitions, secret)
    return await in_archive_thread(check)


async def _unreadable_oldest(
    broker: Broker, archive: Archive, partition: int, journal: JournalCut
) -> int | None:
    """Return the oldest part that NATS has whole, if it can't be read. It blocks truncation."""
    first = (await broker.extent(journal_stream(partition))).first
    try:
        if first > 1:
            before = await archive.read(journal.name, first)
            first = before[-1].sequence + 1 if before else 0
    except FatalBrokerError:  # NATS has only the end of that one
        return None
    if not 0 < first <= journal.archived:
        return None
    with suppress(FatalBrokerError):
        if await archive.read(journal.name, first):
            return None
    return first


async def store_part(
    broker: Broker, archive: Archive, slots: SlotMap, partition: int, first: int
) -> int | None:
    """Store the part that begins at stream sequence `first`, and return where the next one begins.

    Return None if NATS lacks its beginning, or has too few messages to fill it. Raise the errors of
    `Archive.store`, or BrokenChainError.
    """
    stream = journal_stream(partition)
    extent = await broker.extent(stream)
    if not extent.first <= max(first - 1, 1) < extent.last:
        return None
    before = await broker.stored_message(stream, first - 1) if first > 1 else None
    tip = tip_after(before.data) if before else genesis(slots.ancestor_of(partition))
    chain = ChainVerifier(partition, tip, end=extent.last)
    part: list[StoredMessage] = []
    sizes = [0]  # sizes[n]: bytes of the first n messages
    consumer = await broker.consume(stream, after=before)
    try:
        async for messages in consumer:
            for message in messages:
                part.append(message.without_note())
                sizes.append(sizes[-1] + len(message.data))
                for link in chain.verify(message):
                    count = link.message.sequence - first + 1
                    if archive.is_full(count, sizes[count]):
                        await in_archive_thread(archive.store, extent.archived_as, part[:count])
                        return first + count
                if message.sequence >= extent.last:
                    return None
    finally:
        await consumer.close()
    raise BrokerError("the journal's consumer was closed")
