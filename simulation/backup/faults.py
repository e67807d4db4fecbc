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
    """Crashes, stops, pauses, isolates and doubles the backup service and its copiers.

    A waiting wallet has only one service, which is cut off from the location instead of doubled.
    """

    def __init__(self, world: World, rng: Random) -> None:
        self._world = world
        self._rng = rng

    async def run(self) -> None:
        """Inject faults until those of the location are over."""
        world = self._world
        per_s = self._rng.choice(_FAULTS_PER_S)
        kinds = world.crash, world.stop, self._pause, self._isolate, self._double
        kinds_if_waiting = world.crash, world.stop, self._pause, self._isolate, self._cut_off
        while True:
            await asyncio.sleep(self._rng.expovariate(per_s))
            if world.storage_faults.is_over:
                return
            running = [each for each in world.backup_processes if each.is_alive]
            if running:
                inject = self._rng.choice(kinds_if_waiting if world.waits else kinds)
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

    def _cut_off(self, process: BackupProcess) -> None:
        """Make the location unreachable. The longer outages outlast the readers' leases."""
        world = self._world
        cut_off = world.storage_faults.cut_off
        if process not in cut_off:
            for_s = self._outage_s()
            world.faults["backup location unreachable"] += 1
            world.trace.record(f"{process.name} can't reach the location, for {for_s:.3f} s")
            cut_off.add(process)
            asyncio.get_running_loop().call_later(for_s, cut_off.discard, process)

    def _outage_s(self) -> float:
        return self._rng.choice(_OUTAGES_S) * (0.5 + self._rng.random())
