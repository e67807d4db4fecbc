"""The operator who restarts a wallet with `EWALLET_BACKUP_WAIT` changed."""

import asyncio
from collections.abc import Callable
from random import Random
from typing import Final

from ewallet.embedded.promise import Promise
from ewallet.host.data_folder import DataFolder
from infra.backup.timeline import timelines
from infra.broker.port import Broker
from simulation.audit.books import check
from simulation.cases import SWITCHED_OFF, SWITCHED_ON
from simulation.processes import BACKUP_SECRET
from simulation.world import World

_INTERVALS_S: Final = (6.0, 20.0, 60.0)
"""The mean time for which a waiting wallet keeps its setting."""
_OFF_S: Final = 4.0
"""The same for one that doesn't wait."""
_GRACEFUL_SHARE: Final = 0.4
_STOPPING_S: Final = 2.0
_DOWN_S: Final = 0.1


class Switch:
    """Stops the wallet, takes the steps of `ewallet up`, and starts it with the other setting."""

    def __init__(self, world: World, rng: Random, on_waiting: Callable[[], None]) -> None:
        """`on_waiting` is called just before a wallet starts to wait."""
        self._world = world
        self._rng = rng
        self._on_waiting = on_waiting

    async def run(self, operator: asyncio.Lock) -> None:
        """Change the setting now and then, while holding `operator`, until cancelled."""
        interval_s = self._rng.choice(_INTERVALS_S)
        while True:
            mean_s = interval_s if self._world.waits else _OFF_S
            await asyncio.sleep(self._rng.expovariate(1 / mean_s))
            async with operator:
                # An empty location may be an absent disk, so `up` can't withdraw a promise there.
                if not self._world.waits or timelines(self._world.location):
                    await self.toggle()

    async def toggle(self) -> None:
        """Restart the wallet with the other setting. Its last uploads may still be under way."""
        world = self._world
        if self._rng.random() < _GRACEFUL_SHARE:
            world.shut_down()
            await asyncio.sleep(_STOPPING_S * self._rng.random())
        world.keep_down(world.processes)
        await asyncio.sleep(_DOWN_S)

        waits = not world.waits
        broker = world.server.connect()
        broker.archive = world.archive
        await self._settle(broker, waits=world.waits)  # as the previous start has
        await self._settle(broker, waits=waits)
        await broker.close()

        world.trace.record("the wallet waits" if waits else "the wallet no longer waits")
        world.cases[SWITCHED_ON if waits else SWITCHED_OFF] += 1
        world.set_waiting(waits=waits)
        if waits:
            self._on_waiting()
        world.start()

    async def _settle(self, broker: Broker, *, waits: bool) -> None:
        world = self._world
        folder = DataFolder(world.writers[0].settings.data_dir)
        folder.root.mkdir(exist_ok=True)
        promise = Promise(folder, world.location, BACKUP_SECRET, waits=waits, is_waived=False)
        check(await promise.settle(broker), "the location's promise can't be withdrawn")
