"""The settings and dependencies of the backup service and its copiers."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from hashlib import sha256
from pathlib import Path

from backup.service.copier_messages import OWN_COPY
from backup.service.limits import CutLimits
from backup.service.metrics import BackupMetrics
from contracts.limits import PARTITION_COUNT_MAX
from contracts.messages.status import ProcessStart
from infra.backup.locations import Location
from infra.broker.port import Broker
from infra.runtime.random_ids import IdSource, random_id
from infra.runtime.settings import FileSettings, ServerSettings, number, setting, switch
from infra.runtime.wall_clock import unix_ms


@dataclass(frozen=True, kw_only=True)
class BackupSettings(FileSettings, ServerSettings):
    """The settings of `ewallet backup run`."""

    publishes_snapshots: bool = setting(
        "EWALLET_BACKUP_SNAPSHOTS",
        "0: store no snapshots in the backup. That saves the service's disk and most of"
        " its CPU time, but a restore or a lost disk then takes a full replay.",
        switch,
        default=True,
    )
    snapshot_processes: int = setting(
        "EWALLET_BACKUP_PROCESSES",
        "Processes that build snapshots. 1 is the service itself. A copier has at least 2.",
        number(1, PARTITION_COUNT_MAX),
        default=1,
    )
    copier_count: int = setting(
        "EWALLET_BACKUP_COPIERS",
        "Copiers among which the service divides the journals. With 0, it copies them itself.",
        number(0, PARTITION_COUNT_MAX),
        default=0,
    )
    cuts_per_s: int = setting(
        "EWALLET_BACKUP_CUTS_PER_S",
        "Most cuts that a wallet which waits for a bucket stores per second, on average. A lower"
        " number lowers the bill, and delays payments.",
        number(1, 1_000),
        default=40,
    )


@dataclass(frozen=True, kw_only=True)
class BackupContext:
    """What a backup service or a copier gets from its process."""

    broker: Broker
    settings: BackupSettings
    location: Location
    """The location to fill: the wallet's own, or that of a second copy."""
    marks_dir: Path | None
    """A data folder whose high-water marks the journals must reach."""
    limits: CutLimits
    stop: asyncio.Event
    on_ready: Callable[[BackupMetrics], Awaitable[None]]
    is_awaited: bool = False
    """Whether this is the service for whose cuts the wallet waits. It has no copiers."""
    start: ProcessStart | None = None
    """Where and when this process started, for the metrics. None in the simulation."""
    now_ms: Callable[[], int] = unix_ms
    new_id: IdSource = random_id

    @property
    def copy_id(self) -> str:
        """The id that keeps a second copy's subjects and files apart from the first one's."""
        if self.location == self.settings.backup:
            return OWN_COPY
        return sha256(str(self.location).encode()).hexdigest()[:16]
