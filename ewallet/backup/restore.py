"""Restore the journals of a backup into an empty broker.

The slot map is stored last, and no service starts without it. To resume an interrupted restore, run
it again.
"""

import asyncio
from collections import deque
from typing import Final

from contracts.partitions import all_partitions, partition_name, partition_title
from contracts.slot_map import SlotMap
from contracts.subjects import SLOT_MAP_SUBJECT, journal_stream, journal_subject
from ewallet.backup.file import Backup, JournalEnd
from ewallet.backup.journal_reader import read_journals
from infra.broker.port import Broker
from infra.broker.slot_map import RESTORING
from infra.runtime.process import FatalError

APPEND_TIMEOUT_S: Final = 30.0
"""Enough for _IN_FLIGHT_MAX appends in a row on a slow disk."""
_IN_FLIGHT_MAX: Final = 16


async def restore_into(broker: Broker, backup: Backup) -> None:
    """Store all journals of a backup, verify them, and then allow services to start.

    Raise FatalError or FatalBrokerError if the broker holds other data, and UnsupportedFormatError
    if this version can't read the journals. After a BrokerError, calling again resumes.
    """
    revision = await _mark_restoring(broker, backup)
    await _append_all(broker, backup)
    for partition in all_partitions(backup.header.partitions):
        await _check_stored(broker, partition, backup.end.journals[partition_name(partition)])
    slots = SlotMap(backup.header.partitions)
    await broker.put(SLOT_MAP_SUBJECT, slots.encode(), expected_revision=revision)


async def _mark_restoring(broker: Broker, backup: Backup) -> int:
    """Store a restore marker as the slot map and return its revision.

    Raise FatalError if the broker holds other data.
    """
    marker = RESTORING + backup.checksum.hex().encode()
    found = await broker.value(SLOT_MAP_SUBJECT)
    if found is None:
        partitions = all_partitions(backup.header.partitions)
        await broker.ensure_streams(backup.header.partitions)
        if not any(
            [await broker.last_sequence(journal_stream(partition)) for partition in partitions]
        ):
            return await broker.put(SLOT_MAP_SUBJECT, marker, expected_revision=0)
    elif found.data == marker:  # it was interrupted
        return found.sequence
    raise FatalError(
        "There is a wallet already, or a part of another backup. Nothing was changed. Restore into"
        " a new data folder, or into empty NATS servers."
    )


async def _append_all(broker: Broker, backup: Backup) -> None:
    """Append all frames, pipelined, skipping those that an interrupted restore already stored."""
    lengths = dict.fromkeys(all_partitions(backup.header.partitions), 0)
    stored = {
        partition: await broker.last_sequence(journal_stream(partition)) for partition in lengths
    }
    in_flight = deque[asyncio.Future[int]]()
    for partition, data in backup.frames():
        before = lengths[partition]
        lengths[partition] += 1
        if before >= stored[partition]:
            subject = journal_subject(partition)
            in_flight.append(await broker.append(subject, data, expected_last_sequence=before))
        if len(in_flight) > _IN_FLIGHT_MAX:
            await in_flight.popleft()
    await asyncio.gather(*in_flight)


async def _check_stored(broker: Broker, partition: int, expected: JournalEnd) -> None:
    """Read a journal back. Raise FatalError if it differs from the backup."""
    length = await broker.last_sequence(journal_stream(partition))
    async with read_journals(broker, {partition: None}) as [reader]:
        await reader.advance()
        while reader.head is not None:
            await reader.advance()
    found = JournalEnd.of(reader.tip, reader.frames)
    if found != expected or length != expected.frames:
        raise FatalError(
            f"{partition_title(partition)}: the stored journal differs from the backup: it has"
            f" {length} messages and reaches sequence {found.sequence}, and should have"
            f" {expected.frames} and reach {expected.sequence}. No service will start on it. Delete"
            " the data of the NATS servers, and restore again."
        )
