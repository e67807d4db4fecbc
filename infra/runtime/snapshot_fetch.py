"""Gives a writer or reader without usable files the newest snapshot of the backup."""

import asyncio
import logging
from pathlib import Path
from typing import Final

from contracts.messages.frames import frame_hash
from contracts.partitions import partition_title
from contracts.subjects import journal_stream
from infra.backup.snapshot_store import Role, SnapshotStore, in_snapshot_thread, log_rejection
from infra.broker.port import Broker, Extent
from infra.runtime.settings import JournalSettings

_log = logging.getLogger(__name__)

_ATTEMPTS: Final = 3
_RETRY_S: Final = 1.0
_EVENT_BYTES: Final = 50
"""Bytes of a journal that replay in about the time of one event."""


async def fetch_snapshot(
    broker: Broker, settings: JournalSettings, partition: int, role: Role, folder: Path
) -> None:
    """Download a snapshot from EWALLET_BACKUP into a history folder, if there is a usable one.

    Raise BrokerError.
    """
    if settings.backup is None or settings.backup_secret is None:
        return
    title = partition_title(partition)
    stream = journal_stream(partition)
    extent = await broker.extent(stream)
    if extent.first <= 1 and extent.byte_count < settings.snapshot_events * _EVENT_BYTES:
        return  # too short for a snapshot of its own, so every failover would wait for this
    store = SnapshotStore(settings.backup, settings.backup_secret)
    for _ in range(_ATTEMPTS):
        try:
            if await _fetch(broker, store, stream, extent, role=role, folder=folder):
                return
            break
        except OSError as error:
            _log.warning("%s: no snapshot was fetched: %s", title, error)
        await asyncio.sleep(_RETRY_S)
        await broker.stored_message(stream, 1)  # a replay would wait for the archive too
    _log.warning(
        "%s: %s has no usable snapshot. Replaying the whole journal", title, store.location
    )


async def _fetch(
    broker: Broker, store: SnapshotStore, stream: str, extent: Extent, *, role: Role, folder: Path
) -> bool:
    for manifest in await in_snapshot_thread(store.manifests, extent.archived_as, role):
        message = await broker.stored_message(stream, manifest.stream_sequence)
        if message is None or frame_hash(message.data) != manifest.tip.hash:
            log_rejection(f"{store.location}/{manifest.name} is of another history than {stream}")
        elif await in_snapshot_thread(store.download, manifest, folder):
            return True
    return False
