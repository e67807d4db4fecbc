"""The faults of the backup's processes.

They outlast the other faults, because few cuts succeed while the whole wallet is in trouble.
"""

import asyncio
from random import Random
from typing import Final

from simulation.backup.services import BackupProcess
from simulation.world import World

_FAULTS_PER_S: Final = (0.03, 0.1, 0.2)
_OUTAGES_S: Final = (0.3, 3.0, 15.0)


class BackupFaults:
    """Crashes, stops, pauses, isolates and doubles the backup service and its copiers."""

    def __init__(self, world: World, rng: Random) -> None:
        self._world = world
        self._rng = rng

    async def run(self) -> None:
        """Inject faults until those of the location are over."""
        world = self._world
        per_s = self._rng.choice(_FAULTS_PER_S)
        kinds = world.crash, world.stop, self._pause, self._isolate, self._double
        while True:
            await asyncio.sleep(self._rng.expovariate(per_s))
            if world.storage_faults.is_over:
                return
            running = [each for each in world.backup_processes if each.is_alive]
            if running:
                inject = self._rng.choice(kinds)
                inject(self._rng.choice(running))

    def _pause(self, process: BackupProcess) -> None:
        self._world.pause(process, self._outage_s())

    def _isolate(self, process: BackupProcess) -> None:
        self._world.isolate(process, self._outage_s())

    def _double(self, process: BackupProcess) -> None:
        """Start a second instance, as an orchestrator does when the first one seems dead."""
        self._world.faults[f"{process.role} doubled"] += 1
        self._pause(process)
        self._world.start_peer(process)

    def _outage_s(self) -> float:
        return self._rng.choice(_OUTAGES_S) * (0.5 + self._rng.random())
