"""The last phase of a waiting wallet: restores take its location over while its clients go on.

    old wallet    pays ─ lost, paused or cut off ────────────────── returns ──┐
    restore A               reads ─ watches ─ closes ─ starts ────────────────┤ all are lost, and
    restore B (or none)        reads ─ watches ─ closes ─ starts ─────────────┘ one more restores

The times are random, so the old wallet may return early, and either restore may win. The location
has its faults throughout. `PromiseAudit` checks what each wallet shows meanwhile.
"""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from enum import Enum, auto
from random import Random
from typing import Final
from unittest.mock import patch

from backup.history import activity
from backup.history.stored_cuts import choose_timeline, read_cut
from backup.restore.journals import check_stopped
from backup.restore.point import origin_at
from infra.backup.locations import address_of
from infra.backup.snapshot_store import SnapshotStore
from infra.backup.timeline import cut_name
from infra.runtime.process import FatalError
from simulation import cases
from simulation.audit.books import check
from simulation.backup.location import LATE_S_MAX
from simulation.backup.restore import plan_takeover, restore_into, why_lossy
from simulation.loop import Paused
from simulation.processes import BACKUP_SECRET, current_life
from simulation.waiting.payer import Payer
from simulation.waiting.promise_audit import PromiseAudit
from simulation.world import Outage, World

_EARLY_RETURN_SHARE: Final = 0.15
_STEP_DELAYS_S: Final = (0.0, 0.05, 0.3, 1.5)
"""How long a restore may take between two steps. A new wallet's first cut takes about as long."""
_DELAYS_S: Final = (0.0, 0.3, 3.0, 15.0)
"""How long after a restore its wallet starts, or the old one returns."""
_OVERLAP_S: Final = 8.0
"""How long all wallets run side by side."""
_PROGRESS_S_MAX: Final = 60.0
_POLL_S: Final = 0.1
_RECORDS_MAX: Final = 12
"""How many of each wallet's last outcomes are looked up in the end."""
_GONE_ON: Final = ("is still running", "has run since this restore began")
"""Phrases in the errors with which a restore yields to another wallet."""


class Fate(Enum):
    """What happens to the old wallet. Each value is the case of a restore that then succeeds."""

    LOST = cases.MACHINE_LOST
    PAUSED = cases.PAUSED_RETURNED
    OVERTAKEN = cases.OVERTAKEN_RETURNED
    CUT_OFF = cases.CUT_OFF_RETURNED


class Rivalry(Enum):
    """Whether a second restore competes with the first."""

    NONE = auto()
    SIDE_BY_SIDE = auto()
    AFTER_THE_FIRST = auto()
    """It reads the first one's closure, and is about to close just as that wallet starts."""
    AFTER_A_CUT = auto()
    """The same, but it closes between that wallet's first cut and its final closure."""


class _Pause:
    """Pauses a wallet's backup service just before it uploads a certain cut."""

    def __init__(self, machine: World, is_due: Callable[[str], bool]) -> None:
        """`is_due` gets the name of each cut that the service is about to upload."""
        self.name = ""
        """That of the cut before which the service is paused, once it is."""
        self._machine = machine
        self._is_due = is_due
        machine.storage_faults.before_upload.append(self._take_upload)

    def end(self) -> None:
        """Let the service go on."""
        self._machine.storage_faults.before_upload.remove(self._take_upload)
        self._machine.bring_back()

    def _take_upload(self, name: str) -> None:
        life = current_life()
        service = self._machine.backup_processes[0]
        if life is None or life.process is not service or "/cuts/" not in name:
            return
        if not self.name and self._is_due(name):
            self.name = name
            self._machine.take_out(service, Outage.PAUSED)
        if self.name:  # also the other copies of a hedged upload
            raise Paused


class Takeovers:
    """Replaces a waiting wallet. All machines are down afterwards."""

    def __init__(self, world: World, audit: PromiseAudit, rng: Random) -> None:
        self._world = world
        self._audit = audit
        self._rng = rng
        self._fate = rng.choice(list(Fate))
        self._rivalry = rng.choice(list(Rivalry))
        self._payers = [Payer(world, rng)]
        """One for each wallet, beginning with the old one's."""
        self._paying: list[asyncio.Task[None]] = []
        self._pause: _Pause | None = None
        """That of the old wallet's service."""
        self._has_restored = asyncio.Event()
        """Set once a restore has succeeded or failed."""
        self._is_promised = True
        """False if a service that the wallet doesn't wait for has stored the newest cut."""

    async def run(self) -> None:
        """Raise InvariantError unless some wallet goes on, and a last restore loses nothing."""
        world = self._world
        world.start()
        await self._payers[0].open_accounts()
        self._start(self._payers[0])
        await self._check_progress()
        world.storage_faults.is_over = False
        await asyncio.sleep(2 * self._rng.random())

        with patch.object(activity, "unix_ms", world.now_ms):
            world.may_be_replaced = True
            await self._strike()
            await self._compete()
            world.storage_faults.is_over = True
            if self._fate is not Fate.LOST or len(self._payers) > 1:
                await self._check_progress()
            await self._lose_all()
            await self._restore_last()
        world.may_be_replaced = False

    # --- the old wallet ---

    async def _strike(self) -> None:
        world = self._world
        world.trace.record(f"the old wallet's fate: {self._fate.name}")
        match self._fate:
            case Fate.LOST:
                world.keep_down(world.processes)
            case Fate.CUT_OFF:
                world.storage_faults.cut_off.update(world.processes)
            case Fate.PAUSED | Fate.OVERTAKEN:
                pause = self._pause = _Pause(world, lambda _name: True)
                await self._until(lambda: bool(pause.name), "the service stores no cut")
                if self._fate is Fate.OVERTAKEN:
                    await self._overtake(pause.name)

    async def _overtake(self, paused_before: str) -> None:
        """Let another service store cuts until it has pruned the next two of the paused one."""
        world = self._world
        paused, other = world.backup_processes[:2]
        assert paused.awaited_limits is not None
        limits = paused.awaited_limits._replace(increments=2, superseded_ms=0, idle_ms=500)
        self._is_promised = self._rng.random() < 0.5
        other.plan = replace(other.plan, limits=limits._replace(listing_ms=0), copier_count=0)
        other.awaited_limits = limits if self._is_promised else None
        world.start_peer(paused)

        folder, _, number = paused_before.rpartition("/")
        next_name = f"{folder}/{int(number) + 1:0{len(number)}}"
        changes = world.location.changes
        start = len(changes)

        def is_pruned() -> bool:
            contents = (each.content for each in changes[start:] if each.name == next_name)
            return any(content is None or content.isascii() for content in contents)

        await self._until(is_pruned, "the second service prunes no cut")
        world.wanted.remove(other)
        world.crash(other)

    async def _return_old(self) -> None:
        """Let the old wallet go on, usually once a restore has closed its timeline."""
        world = self._world
        if self._rng.random() < _EARLY_RETURN_SHARE:
            await asyncio.sleep(16 * self._rng.random())
        else:
            await self._has_restored.wait()
            await asyncio.sleep(self._rng.choice(_DELAYS_S))
        world.cases[self._fate.value] += self._audit.is_closed(world)
        world.storage_faults.cut_off.clear()
        if self._pause:
            self._pause.end()

    # --- the new wallets ---

    async def _compete(self) -> None:
        match self._rivalry:
            case Rivalry.NONE:
                restores = [self._replace()]
            case Rivalry.SIDE_BY_SIDE:
                restores = [self._replace(), self._replace()]
            case Rivalry.AFTER_THE_FIRST | Rivalry.AFTER_A_CUT:
                restores = [self._replace_in_turn()]
        await asyncio.gather(self._return_old(), *restores)
        origins = [each.machine.restored_from for each in self._payers[1:]]
        parents = [origin.timeline for origin in origins if origin]
        self._world.cases[cases.RESTORED_TWICE] += len(set(parents)) < len(parents)
        await asyncio.sleep(_OVERLAP_S)

    async def _replace(self) -> None:
        await self._start_later(await self._try_restore(self._hesitate))

    async def _replace_in_turn(self) -> None:
        """Restore twice. The first wallet starts when the second restore is about to close."""
        first = await self._try_restore(self._hesitate)
        if first is None:
            return
        machine = first.machine
        first_cut = self._world.location.path / cut_name(machine.timeline, 1)
        is_paused = self._rivalry is Rivalry.AFTER_A_CUT

        def is_due(name: str) -> bool:
            is_closure = not name.startswith(f"recent/{machine.timeline}/")
            return is_paused and is_closure and first_cut.exists()

        pause = _Pause(machine, is_due)

        async def start_first() -> None:
            self._start(first)
            await self._hesitate()
            if is_paused:
                await self._until(lambda: bool(pause.name or first.outcomes), "no wallet pays")

        second = await self._try_restore(start_first)
        pause.end()
        if not machine.alive:  # the second restore was rejected early
            self._start(first)
        await self._start_later(second)

    async def _start_later(self, payer: Payer | None) -> None:
        if payer:
            await asyncio.sleep(self._rng.choice(_DELAYS_S))
            self._start(payer)

    async def _try_restore(self, before_closing: Callable[[], Awaitable[None]]) -> Payer | None:
        """Like `_restore`, but return None if the restore yields to another wallet."""
        try:
            return await self._restore(before_closing)
        except FatalError as error:
            check(any(each in str(error) for each in _GONE_ON), f"a restore failed: {error}")
            self._world.trace.record(f"no restore: {error}")
            self._world.cases[cases.RESTORE_REJECTED] += 1
            return None
        finally:
            self._has_restored.set()

    async def _restore(self, before_closing: Callable[[], Awaitable[None]]) -> Payer:
        """Take the steps of `ewallet restore --supersede`. Raise FatalError if one rejects it."""
        world = self._world
        location = world.location
        cut = read_cut(location, choose_timeline(location, None, BACKUP_SECRET), BACKUP_SECRET)
        world.trace.record(f"a restore reads cut {cut.number} of timeline {cut.timeline}")
        if self._is_promised:
            reason = why_lossy(location, cut)
            check(not reason, f"the restore of cut {cut.number} is incomplete, because {reason}")
        origin = await origin_at(location, cut, SnapshotStore(location, BACKUP_SECRET))

        await self._hesitate()
        takeover = plan_takeover(location)
        await check_stopped(location, takeover.superseded)
        if cut.complete_in == address_of(location):
            takeover.check_ends_at(cut, location)

        await before_closing()
        old = next(each.machine for each in self._payers if each.machine.timeline == cut.timeline)
        machine = world.other_machine()
        await restore_into(machine, old, location, cut, origin, takeover=takeover)
        world.trace.record(f"timeline {machine.timeline} is restored")
        self._audit.watch(machine)
        self._payers.append(Payer(machine, self._rng))
        return self._payers[-1]

    async def _hesitate(self) -> None:
        await asyncio.sleep(self._rng.choice(_STEP_DELAYS_S) * self._rng.random())

    async def _lose_all(self) -> None:
        """Crash every machine, and wait until no delayed upload can arrive."""
        for task in self._paying:
            task.cancel()
        for machine in self._world.machines:
            machine.keep_down(machine.processes)
        await asyncio.sleep(LATE_S_MAX)

    async def _restore_last(self) -> None:
        """Check that the location still yields a wallet with every outcome, and that it pays."""
        self._is_promised |= any(each.outcomes for each in self._payers[1:])
        last = await self._restore(self._hesitate)
        last.machine.may_be_replaced = False
        self._start(last)
        await self._check_progress()
        for payer in self._payers[:-1]:
            await last.check_recorded(dict([*payer.outcomes.items()][-_RECORDS_MAX:]))
        await self._lose_all()

    # --- clients ---

    def _start(self, payer: Payer) -> None:
        """Start a wallet unless it runs, and its client."""
        payer.machine.start()
        self._paying.append(asyncio.create_task(payer.run()))

    async def _check_progress(self) -> None:
        """Check that a payment which is sent from now on gets an outcome from some wallet."""
        now_s = self._world.now_s()
        payers = self._payers
        await self._until(lambda: any(each.paid_at_s > now_s for each in payers), "no wallet pays")

    async def _until(self, is_done: Callable[[], bool], problem: str) -> None:
        deadline_s = self._world.now_s() + _PROGRESS_S_MAX
        while not is_done():
            check(self._world.now_s() < deadline_s, f"{problem} for {_PROGRESS_S_MAX} s")
            await asyncio.sleep(_POLL_S)
