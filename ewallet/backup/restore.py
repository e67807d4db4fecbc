"""The steps of every restore, and the restore that appends each frame to NATS.

The slot map is stored last, and no service starts without it. To resume an interrupted restore, run
it again.

Only a backup file, which lacks the stream sequences, and a cluster without an archive need every
frame appended. All others take `ewallet.backup.continuation`.
"""

import asyncio
import logging
from collections import Counter, deque
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from hashlib import sha256
from typing import Final, TypeVar

from contracts.chain import Tip, split_in
from contracts.partitions import COORDINATOR, all_partitions, partition_title
from contracts.slot_map import SlotMap
from contracts.subjects import API_KEYS_SUBJECT, SLOT_MAP_SUBJECT, journal_stream, journal_subject
from contracts.timestamps import format_timestamp
from contracts.versions import RELEASE, Version
from ewallet.backup.cut import WalletHistory
from ewallet.backup.file import Backup
from ewallet.backup.history import Frame, History, Progress, no_progress
from ewallet.backup.stored_history import StoredHistory
from infra.broker.port import AppendRejectedError, AppendTimeoutError, Broker, DisconnectedError
from infra.broker.slot_map import RESTORING, ObsoleteReleaseError, encode_slot_map
from infra.runtime.process import FatalError

_log = logging.getLogger(__name__)

APPEND_TIMEOUT_S: Final = 30.0
"""Enough for _IN_FLIGHT_MAX appends in a row on a slow disk."""
_IN_FLIGHT_MAX: Final = 16
_RETRY_S: Final = 0.5
_STALL_S_MAX: Final = 30.0
"""How long appends may keep failing without any progress. It outlasts an election."""

_T = TypeVar("_T")


class OccupiedError(FatalError):
    """The broker is neither empty nor left by an interruption of the same restore."""

    def __init__(self) -> None:
        super().__init__(
            "There is a wallet already, or a part of another backup or point in time. Nothing was"
            " changed. Restore into a new data folder, or into empty NATS servers."
        )


def check_begun(until_ms: int, first_ms: int) -> None:
    """Raise FatalError if a timestamp precedes the first one of a history. Both are Unix ms."""
    if until_ms < first_ms:
        raise FatalError(
            f"The wallet's history begins at {format_timestamp(first_ms)}. Name a later time."
        )


async def mark_restoring(broker: Broker, identity: str, firsts: Mapping[int, int]) -> int:
    """Create the streams, store a restore marker as the slot map, and return its revision.

    `firsts` has the stream sequence at which each journal begins, with the coordinator's. Only a
    restore with the same `identity` may resume. Raise OccupiedError.
    """
    marker = RESTORING + identity.encode()
    found = await broker.value(SLOT_MAP_SUBJECT)
    if found is not None:
        if found.data != marker:
            raise OccupiedError
        return found.sequence
    await broker.ensure_streams(len(firsts) - 1, firsts)
    for partition, first in firsts.items():
        extent = await broker.extent(journal_stream(partition))
        if extent.byte_count or extent.last != first - 1:
            raise OccupiedError
    return await broker.put(SLOT_MAP_SUBJECT, marker, expected_revision=0)


async def with_resumed_appends(
    broker: Broker, partitions: Sequence[int], append: Callable[[Mapping[int, int]], Awaitable[_T]]
) -> _T:
    """Call `append` with each journal's last stream sequence, and again after an election.

    Each frame is accepted only at its own stream sequence, so a late append does no harm.
    """
    clock = asyncio.get_running_loop().time
    before, deadline = None, 0.0
    while True:
        stored = {each: await broker.last_sequence(journal_stream(each)) for each in partitions}
        try:
            return await append(stored)
        except (AppendRejectedError, AppendTimeoutError, DisconnectedError) as error:
            if stored != before:
                before, deadline = stored, clock() + _STALL_S_MAX
                _log.warning("Resuming the restore after a failed append: %s", error)
            elif clock() >= deadline:
                raise
        await asyncio.sleep(_RETRY_S)


async def open_wallet(
    broker: Broker, revision: int, slots: SlotMap, cluster_version: Version, api_keys: str
) -> None:
    """Replace the restore marker, which has this revision, so that services may start."""
    if api_keys:
        await broker.put(API_KEYS_SUBJECT, api_keys.encode())
    value = encode_slot_map(slots, cluster_version)
    await broker.put(SLOT_MAP_SUBJECT, value, expected_revision=revision)


# --- frame by frame ---


async def check_restorable(
    backup: History, until_ms: int, progress: Progress = no_progress
) -> None:
    """Raise FatalError unless the backup has a consistent state at a timestamp."""
    backup.check_covers(until_ms)
    first_ms = backup.complete_ms
    async for frame in backup.frames(progress=progress):
        first_ms = min(first_ms, frame.tip.at_ms)
    check_begun(until_ms, first_ms)


async def restore_into(
    broker: Broker,
    backup: Backup | StoredHistory,
    until_ms: int | None = None,
    progress: Progress = no_progress,
) -> None:
    """Store a backup's journals up to a timestamp, verify them, and then allow services to start.

    Call `check_restorable` for the timestamp first. Raise FatalError or FatalBrokerError if the
    broker holds other data. After a BrokerError, calling again resumes.
    """
    if isinstance(backup, Backup):
        cluster_version = backup.header.cluster_version
        identity = backup.checksum.hex()
        api_keys = backup.header.api_keys
    else:
        cluster_version = backup.cut.cluster_version
        identity = sha256(b"".join(tip.hash for tip in backup.tips.values())).hexdigest()
        api_keys = ""
    if cluster_version > RELEASE:
        raise ObsoleteReleaseError(cluster_version)
    slots = backup.slots_at(until_ms)
    partitions = all_partitions(slots.partition_count)
    firsts = dict.fromkeys(partitions, 1)
    revision = await mark_restoring(broker, f"{identity} until {until_ms}", firsts)

    async def append(stored: Mapping[int, int]) -> tuple[dict[int, Tip], Counter[int]]:
        frames = _with_copies(backup.frames(until_ms, progress), slots)
        return await _append_missing(broker, frames, stored)

    tips, lengths = await with_resumed_appends(broker, partitions, append)
    await _check_stored(broker, slots.partition_count, tips, lengths)
    await open_wallet(broker, revision, slots, cluster_version, api_keys)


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
