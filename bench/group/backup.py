"""The real backup service and the group's copier, and how far they have come."""

import asyncio
import os
from contextlib import suppress
from time import perf_counter, thread_time
from typing import Final

from backup.history.snapshots import events_between_publications, roles_of
from backup.history.stored_cuts import JournalCut, load_cut
from backup.service.copier_server import CopierServer
from backup.service.limits import CutLimits
from bench.group.load import PARTITION, Load
from bench.group.pace import until
from bench.group.services import SECRET, Group
from bench.reports.group import Stage
from bench.settings import BenchError
from contracts.subjects import journal_stream
from ewallet.nats.permissions import Role
from infra.backup.inventory import Inventory, StoredEnd
from infra.backup.snapshot_store import Manifest, SnapshotStore
from infra.backup.timeline import cut_numbers
from infra.broker.port import Broker
from infra.recovery.backup_check import wallet_timeline
from infra.runtime.settings import FileSettings, read_settings
from writer.service.snapshots import replay_cost

_POLL_S: Final = 0.1


async def start_backup(group: Group, *, copiers: int, own_copier: int, **settings: str) -> None:
    """Start the service and one of its copiers."""
    settings["EWALLET_BACKUP_COPIERS"] = str(copiers)
    await group.start("copier", Role.WRITER, "backup", "run", f"--copier={own_copier}", **settings)
    await group.start("backup", Role.WRITER, "backup", "run", **settings)


class Backup:
    """A backup with a copier for each group. Those of the idle journals run in the benchmark."""

    def __init__(self, group: Group, load: Load, broker: Broker) -> None:
        self._group = group
        self._load = load
        self._broker = broker
        self._location = group.archive.location
        self._cut: JournalCut | None = None
        self._snapshot: Manifest | None = None
        """The older of the two roles' newest snapshots."""
        self._snapshot_files: dict[str, int] = {}
        """The size of each file that a snapshot has had."""
        self._journal = ""
        self._timeline = ""

    async def start(self) -> None:
        """Start the processes, and wait for the first snapshots."""
        group = self._group
        self._timeline = await wallet_timeline(self._broker)
        self._journal = (await self._broker.extent(journal_stream(PARTITION))).archived_as
        for peer in self._load.peers:
            group.spawn(
                CopierServer(self._broker, self._location, SECRET, limits=CutLimits()).run(peer)
            )
        await start_backup(group, copiers=group.plan.groups, own_copier=PARTITION)
        group.spawn(self._watch())
        await until(group, lambda: self._snapshot is not None, "the first snapshots")

    def cut_sequence(self) -> int:
        return self._cut.stream_sequence if self._cut else 0

    def snapshot_sequence(self) -> int:
        return self._snapshot.stream_sequence if self._snapshot else 0

    def is_caught_up(self) -> bool:
        """Return whether the backup has all snapshots that are due at its newest cut."""
        if self._cut is None or self._snapshot is None:
            return False
        events = self._cut.tip.sequence - self._snapshot.tip.sequence
        frames = self._cut.stream_sequence - self._snapshot.stream_sequence
        due_events = read_settings(FileSettings, os.environ).snapshot_events
        account_count = len(self._load.own_accounts)
        return replay_cost(events, frames) < events_between_publications(due_events, account_count)

    def snapshot_bytes(self) -> int:
        """Return how much has been uploaded for snapshots."""
        return sum(self._snapshot_files.values())

    def measure_inventory(self) -> Stage:
        """Read all parts, as the copier does with the new ones every five minutes. This blocks."""
        firsts = [int(name) for name in self._location.names(self._journal) if name.isdecimal()]
        end = StoredEnd(self._journal, max(firsts, default=0))
        began_s = perf_counter()
        began_cpu_s = thread_time()
        if holes := Inventory(self._group.archive, "unread", SECRET).holes({PARTITION: end}, None):
            raise BenchError(f"the backup has holes: {holes}")
        load = self._load
        limit = load.plan.rate * load.seconds / (perf_counter() - began_s)
        cpu_us = 1e6 * (thread_time() - began_cpu_s) / load.seconds
        return Stage("inventory", limit, backlog=None, usage={"inventory cpu_us": cpu_us})

    async def _watch(self) -> None:
        while True:
            with suppress(FileNotFoundError):  # superseded meanwhile
                self._look()
            await asyncio.sleep(_POLL_S)

    def _look(self) -> None:
        if numbers := cut_numbers(self._location, self._timeline):
            cut = load_cut(self._location, self._timeline, numbers[-1], SECRET)
            self._cut = cut.journals[PARTITION]
        store = SnapshotStore(self._location, SECRET)
        by_role = [store.manifests(self._journal, role) for role in roles_of(PARTITION)]
        if all(by_role):
            newest = [manifests[0] for manifests in by_role]
            self._snapshot = min(newest, key=lambda manifest: manifest.stream_sequence)
            for manifest in newest:
                for file in manifest.files:
                    self._snapshot_files[manifest.name_of(file)] = file.size_bytes
