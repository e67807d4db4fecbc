"""Checks and prepares the servers and the location of the wallet that a restore creates."""

import os
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import NamedTuple

from backup.history.fence import close_predecessors
from backup.history.stored_cuts import Cut
from backup.restore.journals import (
    check_stopped,
    check_vacant,
    timelines_to_supersede,
)
from backup.restore.takeover import Takeover
from contracts.slot_map import SlotMap
from ewallet.cli.operator.connection import connected
from ewallet.cli.operator.restore.request import Request
from ewallet.cli.tables import counted
from ewallet.embedded.production import check_next_start
from ewallet.host.data_folder import DataFolder
from ewallet.nats.standalone import server_on
from infra.backup.archive import Archive
from infra.backup.locations import Bucket, Folder, address_of
from infra.backup.snapshot_store import SnapshotStore
from infra.broker.port import Broker
from infra.recovery.backup_check import wallet_timeline
from infra.runtime.process import FatalError
from infra.runtime.settings import ServerSettings, read_settings
from infra.storage.folders import write_private
from infra.storage.paths import exists
from infra.storage.s3_errors import NoConditionalWritesError


class NewWallet(NamedTuple):
    """The empty servers and the backup of the wallet that is being restored."""

    broker: Broker
    archive: Archive
    secret: str
    snapshots: SnapshotStore | Path
    """Where its services find snapshots: in its backup, or in an embedded wallet's data folder."""


def check_server(request: Request, *, has_authentication: bool) -> None:
    """Raise FatalError if a new embedded wallet would refuse to start on its nats-server."""
    if request.is_embedded and not request.only_check:
        check_next_start(request.folder, request.nats_server, has_authentication=has_authentication)


async def check_location(request: Request, cut: Cut | None, *, is_split: bool) -> Takeover:
    """Return what the new wallet replaces. Raise FatalError if its location can't be used."""
    location = request.settings.backup
    if location is None:
        return Takeover()
    if request.is_embedded and isinstance(location, Folder):
        _check_not_in_other_data_folder(location.path, request.servers["data_dir"].expanduser())
    split_parent = cut.timeline if cut and is_split else None
    superseded = timelines_to_supersede(location, split_parent, may_supersede=request.may_supersede)
    takeover = Takeover(superseded)
    if split_parent is None:  # a split can be abandoned until the new wallet's first cut
        takeover = Takeover.fencing(location, superseded, request.settings.backup_secret or "")
    await check_stopped(location, superseded)
    if cut and cut.complete_in == address_of(location) and not is_split:
        takeover.check_ends_at(cut, location)
    if isinstance(location, Bucket):
        try:
            location.probe()
        except NoConditionalWritesError as error:  # the new wallet would never be backed up
            raise FatalError(f"{error}.") from None
    return takeover


@asynccontextmanager
async def replacing(new: NewWallet, takeover: Takeover, request: Request) -> AsyncIterator[None]:
    """Keep the closed timelines from counting as complete once the new wallet can pay."""
    location = new.archive.location
    if takeover.heads and request.is_embedded:  # `ewallet up` keeps the promise, or withdraws it
        write_private(request.folder.backup_promise, address_of(location))
    yield
    if takeover.heads and not request.is_embedded:  # a cluster may pay before its first cut
        close_predecessors(location, await wallet_timeline(new.broker), new.secret, is_final=True)


def _check_not_in_other_data_folder(location: Path, data_dir: Path) -> None:
    other = DataFolder(location.resolve().parent)
    is_default = location.resolve() == other.backup and exists(other.nats_configuration)
    if is_default and other.root != data_dir.resolve():
        raise FatalError(
            f"EWALLET_BACKUP is inside the data folder {other.root}, so deleting the old wallet"
            " would delete the new one's past. Nothing was changed. Unset it, and the new wallet"
            " gets a copy in its own data folder."
        )


@asynccontextmanager
async def new_wallet(slots: SlotMap, request: Request) -> AsyncIterator[NewWallet]:
    """Connect to servers without a wallet. An embedded one gets its backup and keeps the secret."""
    settings = request.settings
    async with AsyncExitStack() as stack:
        if request.is_embedded:
            folder = request.folder
            alone = server_on(folder.root, slots.partition_count, request.nats_server)
            await stack.enter_async_context(alone)
        else:
            settings.required_backup()
            _check_partition_count(slots.partition_count)
        connecting = connected("restore", request.servers, replicas=request.replicas)
        broker = await stack.enter_async_context(connecting)
        await check_vacant(broker)
        if request.is_embedded:
            settings = read_settings(ServerSettings, folder.provide_backup(os.environ))
        archive, secret = settings.required_backup()
        if request.is_embedded:
            write_private(folder.backup_secret, secret)
            yield NewWallet(broker, archive, secret, folder.root)
        else:
            yield NewWallet(broker, archive, secret, SnapshotStore(archive.location, secret))


def _check_partition_count(partition_count: int) -> None:
    configured = os.environ.get("EWALLET_PARTITIONS")
    if configured and configured != str(partition_count):
        raise FatalError(
            f"The backup has {counted(partition_count, 'partition')}, and EWALLET_PARTITIONS is"
            f" {configured}. Nothing was changed. Configure the cluster for the backup's number. If"
            " you are splitting it, run `ewallet split` on the old cluster first, and keep its"
            " writers stopped."
        )
