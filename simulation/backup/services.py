"""The real backup service and its copiers, as simulated processes."""

from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from random import Random
from typing import Final
from unittest.mock import patch

from backup.history.snapshots import SnapshotBuilder
from backup.service import upkeep
from backup.service.bootstrap import serve_backup, serve_copier
from backup.service.context import BackupContext, BackupSettings
from backup.service.limits import AWAITED_LIMITS, CutLimits
from backup.service.metrics import BackupMetrics
from infra.backup.cut_counter import CutCounter
from infra.broker.slot_map import read_slot_map
from infra.recovery.divergence import DivergenceCheck
from infra.runtime.process import retry_until_success
from simulation.broker.broker import MemoryBroker
from simulation.processes import Process

_COPIER_COUNTS: Final = (0, 0, 1, 2, 2, 3)
_SNAPSHOTS_SHARE: Final = 0.25
"""Few backups have snapshots, because they take most of the backup's CPU time."""
_SNAPSHOT_EVENTS: Final = 400
_LATE_S_MAX: Final = 0.5
_RESENDS_S: Final = (None, 0.006, 0.006, AWAITED_LIMITS.resend_s)
"""An upload takes up to 10 ms unless it is slow, so the shortest time hedges many of them."""


@dataclass(frozen=True, kw_only=True)
class BackupPlan:
    """What the processes of one deployment's backup have in common."""

    copier_count: int
    publishes_snapshots: bool
    limits: CutLimits
    marks_dir: Path | None
    """The data folder of an embedded wallet, or None in a cluster."""
    now_ms: Callable[[], int]


def choose_plan(
    rng: Random, part_bytes: int, marks_dir: Path | None, now_ms: Callable[[], int]
) -> BackupPlan:
    """Return a plan whose limits are so small that a short run stores and prunes full cuts."""
    listing_ms = rng.choice((0, 3_000))
    limits = CutLimits(
        part_bytes=part_bytes,
        increments=rng.choice((1, 3, 8)),
        superseded_ms=rng.choice((0, 5_000)),
        bookmark_step=rng.choice((1, 10)),
        listing_ms=listing_ms,
        idle_listing_ms=10 * listing_ms,
        concurrent_parts=rng.choice((1, 4)),
        reads_in_bulk=marks_dir is not None,
    )
    return BackupPlan(
        copier_count=rng.choice(_COPIER_COUNTS),
        publishes_snapshots=rng.random() < _SNAPSHOTS_SHARE,
        limits=limits,
        marks_dir=marks_dir,
        now_ms=now_ms,
    )


def choose_awaited_limits(rng: Random, part_bytes: int) -> CutLimits:
    """Return limits under which a waiting wallet often makes cuts full, and prunes them."""
    return AWAITED_LIMITS._replace(
        part_bytes=part_bytes,
        increments=rng.choice((2, 6, 20)),
        superseded_ms=rng.choice((0, 5_000)),
        bookmark_step=rng.choice((1, 10)),
        resend_s=rng.choice(_RESENDS_S),
    )


def without_snapshot_children() -> AbstractContextManager[object]:
    """Make an awaited service build its snapshots itself. A child has no virtual time."""
    return patch.object(upkeep, "SnapshotProcess", _OwnBuilder)


class _OwnBuilder:
    """Takes the place of a `SnapshotProcess`."""

    def __init__(self, builder: SnapshotBuilder) -> None:
        self.publish = builder.publish

    def close(self) -> None:
        """Do nothing: there is no child."""


class BackupProcess(Process):
    """A process that writes to the location. It builds its snapshots without child processes."""

    writes_backup = True
    plan: BackupPlan
    awaited_limits: CutLimits | None = None
    """Set for a service whose cuts the wallet waits for."""
    metrics: BackupMetrics | None = None
    """None while the process starts."""

    def forget(self) -> None:
        """See Process."""
        super().forget()
        self.metrics = None

    def _context(self, connection: MemoryBroker) -> BackupContext:
        archive, secret = self.settings.required_backup()
        settings = BackupSettings(
            archive=archive,
            backup_secret=secret,
            data_dir=self.settings.data_dir,
            snapshot_events=_SNAPSHOT_EVENTS,
            publishes_snapshots=self.plan.publishes_snapshots,
            copier_count=0 if self.awaited_limits else self.plan.copier_count,
        )
        return BackupContext(
            broker=connection,
            settings=settings,
            location=archive.location,
            marks_dir=self.plan.marks_dir,
            limits=self.awaited_limits or self.plan.limits,
            is_awaited=self.awaited_limits is not None,
            stop=self.stop,
            on_ready=self._note_ready,
            now_ms=self.plan.now_ms,
            new_id=lambda: self.rng.randbytes(8).hex(),
        )

    async def _note_ready(self, metrics: BackupMetrics) -> None:
        self.metrics = metrics


class ServiceProcess(BackupProcess):
    """The backup service."""

    role = "backup service"

    async def serve(self, connection: MemoryBroker) -> None:
        """Run as `ewallet backup run` does. An embedded wallet first makes the check of `up`."""
        await retry_until_success(connection, partial(read_slot_map, connection), "the slot map")
        archive, secret = self.settings.required_backup()
        data_dir = self.plan.marks_dir
        if data_dir is not None:
            CutCounter(data_dir, archive.location).provide()
            await DivergenceCheck(archive.location, secret, data_dir).attempt(connection)
        await serve_backup(self._context(connection))


class CopierProcess(BackupProcess):
    """A copier. Copiers that read at the same moment would hide a cut's missing rounds."""

    role = "copier"
    number: int

    async def serve(self, connection: MemoryBroker) -> None:
        """Run as `ewallet backup run --copier` does, but begin each step a little late."""
        late_s_max = self.rng.choice((0.0, _LATE_S_MAX))
        connection.request_delay_s = lambda: late_s_max * self.rng.random()
        await serve_copier(self.number, self._context(connection))
