"""Restore the journals of a backup into an empty broker, whole or up to a point in time.

The slot map is stored last, and no service starts without it. To resume an interrupted restore, run
it again.

A backup has the past that split partitions share only once. Each of them gets a copy here.
"""

import asyncio
import logging
from collections import Counter, deque
from collections.abc import AsyncIterator, Mapping
from typing import Final

from contracts.chain import Tip, split_in
from contracts.messages.events import (
    CoordinationBegun,
    CoordinationTimedOut,
    EpochOpened,
    StepRejected,
    StepResponseRecorded,
    StepTaken,
    TransferFinished,
    TransferStarted,
)
from contracts.messages.frames import EventFrame
from contracts.partitions import COORDINATOR, all_partitions, partition_title
from contracts.slot_map import SlotMap
from contracts.subjects import API_KEYS_SUBJECT, SLOT_MAP_SUBJECT, journal_stream, journal_subject
from contracts.versions import RELEASE
from ewallet.backup.cut import WalletHistory
from ewallet.backup.file import Backup
from ewallet.backup.history import Frame, Progress, no_progress
from infra.broker.port import AppendRejectedError, AppendTimeoutError, Broker, DisconnectedError
from infra.broker.slot_map import RESTORING, ObsoleteReleaseError, encode_slot_map
from infra.runtime.process import FatalError
from proxy.requests.timestamps import format_timestamp

_log = logging.getLogger(__name__)

APPEND_TIMEOUT_S: Final = 30.0
"""Enough for _IN_FLIGHT_MAX appends in a row on a slow disk."""
_IN_FLIGHT_MAX: Final = 16
_RETRY_S: Final = 0.5
_STALL_S_MAX: Final = 30.0
"""How long appends may keep failing without any progress. It outlasts an election."""

_STEP_EVENTS: Final = (
    TransferStarted,
    StepTaken,
    StepRejected,
    TransferFinished,
    CoordinationBegun,
    StepResponseRecorded,
    CoordinationTimedOut,
)
"""The only events that had causes or effects in other partitions before journal format 7."""


async def check_restorable(backup: Backup, until_ms: int, progress: Progress = no_progress) -> None:
    """Raise FatalError unless the backup has a consistent state at a timestamp.

    Early writers dated events by their own clocks alone, so a timestamp could separate a debit from
    its credit. It can't if all their steps precede it. Format 7 is treated alike, because a journal
    does not tell it from earlier ones.
    """
    backup.check_covers(until_ms)
    formats: dict[int, int] = {}
    safe_ms, first_ms = 0, backup.complete_ms
    async for partition, tip, frame, _ in backup.frames(progress=progress):
        first_ms = min(first_ms, tip.at_ms)
        if not isinstance(frame, EventFrame):
            continue
        if isinstance(opened := frame.events[0], EpochOpened):
            formats[partition] = opened.journal_format
        if not formats.get(partition) and any(type(each) in _STEP_EVENTS for each in frame.events):
            safe_ms = max(safe_ms, tip.at_ms)
    if until_ms < first_ms:
        raise FatalError(
            f"The wallet's history begins at {format_timestamp(first_ms)}. Name a later time."
        )
    if until_ms < safe_ms:
        raise FatalError(
            f"Until {format_timestamp(safe_ms)}, an early version of ewallet wrote this history. It"
            " may have dated a credit before its debit, so restoring to an earlier time could"
            " create money. Name a later time, or restore an older backup whole."
        )


async def restore_into(
    broker: Broker, backup: Backup, until_ms: int | None = None, progress: Progress = no_progress
) -> None:
    """Store a backup's journals up to a timestamp, verify them, and then allow services to start.

    Call `check_restorable` for the timestamp first. Raise FatalError or FatalBrokerError if the
    broker holds other data. After a BrokerError, calling again resumes.
    """
    cluster_version = backup.header.cluster_version
    if cluster_version > RELEASE:
        raise ObsoleteReleaseError(cluster_version)
    slots = backup.slots_at(until_ms)
    revision = await _mark_restoring(broker, backup, until_ms)
    tips, lengths = await _append_all(broker, backup, until_ms, progress)
    await _check_stored(broker, slots.partition_count, tips, lengths)
    if backup.header.api_keys:
        await broker.put(API_KEYS_SUBJECT, backup.header.api_keys.encode())
    await broker.put(
        SLOT_MAP_SUBJECT, encode_slot_map(slots, cluster_version), expected_revision=revision
    )


async def _mark_restoring(broker: Broker, backup: Backup, until_ms: int | None) -> int:
    """Store a restore marker as the slot map and return its revision.

    Raise FatalError if the broker holds other data.
    """
    marker = RESTORING + f"{backup.checksum.hex()} until {until_ms}".encode()
    found = await broker.value(SLOT_MAP_SUBJECT)
    if found is None:
        partition_count = backup.slots_at(until_ms).partition_count
        partitions = all_partitions(partition_count)
        await broker.ensure_streams(partition_count)
        if not any(
            [await broker.last_sequence(journal_stream(partition)) for partition in partitions]
        ):
            return await broker.put(SLOT_MAP_SUBJECT, marker, expected_revision=0)
    elif found.data == marker:  # it was interrupted
        return found.sequence
    raise FatalError(
        "There is a wallet already, or a part of another backup or point in time. Nothing was"
        " changed. Restore into a new data folder, or into empty NATS servers."
    )


async def _append_all(
    broker: Broker, backup: Backup, until_ms: int | None, progress: Progress
) -> tuple[dict[int, Tip], Counter[int]]:
    """Append the frames that are not stored yet, and resume after an election.

    Each frame is accepted only at its own stream sequence, so a late append does no harm. Return
    each journal's tip and its number of frames.
    """
    clock, slots = asyncio.get_running_loop().time, backup.slots_at(until_ms)
    before, deadline = None, 0.0
    while True:
        stored = {
            partition: await broker.last_sequence(journal_stream(partition))
            for partition in all_partitions(slots.partition_count)
        }
        try:
            frames = _with_copies(backup.frames(until_ms, progress), slots)
            return await _append_missing(broker, frames, stored)
        except (AppendRejectedError, AppendTimeoutError, DisconnectedError) as error:
            if stored != before:
                before, deadline = stored, clock() + _STALL_S_MAX
                _log.warning("Resuming the restore after a failed append: %s", error)
            elif clock() >= deadline:
                raise
        await asyncio.sleep(_RETRY_S)


async def _with_copies(frames: AsyncIterator[Frame], slots: SlotMap) -> AsyncIterator[Frame]:
    """Yield each frame for its own partition, and for those that are forked from it later."""
    count = slots.partition_counts[0]
    async for frame in frames:
        if split := split_in(frame.content):
            count = split.partition_counts[-1]
        yield frame
        if frame.partition != COORDINATOR:
            for fork in range(frame.partition + count, slots.partition_count, count):
                yield frame._replace(partition=fork)


async def _append_missing(
    broker: Broker, frames: AsyncIterator[Frame], stored: Mapping[int, int]
) -> tuple[dict[int, Tip], Counter[int]]:
    """Append, pipelined, the frames after the `stored` number of each journal."""
    tips, lengths = dict[int, Tip](), Counter[int]()
    in_flight = deque[asyncio.Future[int]]()
    try:
        async for partition, tip, _, data in frames:
            before = lengths[partition]
            tips[partition], lengths[partition] = tip, before + 1
            if before >= stored[partition]:
                subject = journal_subject(partition)
                in_flight.append(await broker.append(subject, data, expected_last_sequence=before))
            if len(in_flight) > _IN_FLIGHT_MAX:
                await in_flight.popleft()
        await asyncio.gather(*in_flight)
    finally:
        for each in in_flight:
            each.cancel()  # or asyncio would log the error of each
    return tips, lengths


async def _check_stored(
    broker: Broker, partition_count: int, tips: dict[int, Tip], lengths: Counter[int]
) -> None:
    """Read the journals back. Raise FatalError if one differs from what was appended."""
    stored = WalletHistory(broker, partition_count, close_timeout_s=None)
    found = {frame.partition: frame.tip async for frame in stored.frames()}
    for partition in all_partitions(partition_count):
        length = await broker.last_sequence(journal_stream(partition))
        if found.get(partition) != tips.get(partition) or length != lengths[partition]:
            raise FatalError(
                f"{partition_title(partition)}: the stored journal, which has {length} messages,"
                f" differs from the backup's {lengths[partition]} frames. No service will start on"
                " it. Delete the data of the NATS servers, and restore again."
            )
