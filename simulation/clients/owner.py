"""A client that may watch an account only while it owns it."""

import asyncio
from contextvars import Context
from random import Random

from proxy.access.identity import Scope, identify
from proxy.access.quota import CallerLimits, Quota
from proxy.live.send_queue import Update
from simulation.audit.books import InvariantError
from simulation.audit.records import Account
from simulation.cases import OWNER_UNSUBSCRIBED
from simulation.processes import Delivery, unless_gone
from simulation.world import World


class WatchingOwner:
    """Checks that a change of owner ends a subscription. It is the proxy's `Listener`."""

    def __init__(self, world: World, account: Account, rng: Random) -> None:
        self.identity = identify(account.history[-1].owner, [Scope.READ])
        self.quota = Quota(None, CallerLimits(), None)
        self._world = world
        self._account = account
        self._rng = rng
        self._oldest_sequence = 0
        """No reader may judge the subscription by an older state than this."""
        self._ended = asyncio.Event()

    async def run(self) -> None:
        """Subscribe as the current owner whenever the subscription has ended, until cancelled."""
        while True:
            self._ended.set()
            await asyncio.sleep(self._rng.random())
            proxy = self._rng.choice(self._world.routed_proxies)
            settings = self._account.history[-1]
            if not proxy.is_alive or proxy.watches is None:
                continue
            self.identity = identify(settings.owner, [Scope.READ])
            # An only reader may not know of an event that it has yet to acknowledge, and no
            # reader knows of one that waits for the backup.
            may_lag = self._world.has_only_reader or self._world.waits
            oldest = self._account.history[0] if may_lag else settings
            self._oldest_sequence = oldest.sequence
            self._ended = asyncio.Event()
            proxy.watches.watch(self, self._account.account_id, None)
            await unless_gone(asyncio.ensure_future(self._ended.wait()), proxy.gone)

    def deliver(self, update: Update) -> None:
        """See Listener."""
        message = update.message
        owner = self.identity.owner
        if message["type"] == "error":
            is_right = self._owners_since(self._oldest_sequence) != {owner}
            self._world.cases[OWNER_UNSUBSCRIBED] += 1
            self._ended.set()
        else:
            Context().run(self._world.deliver, Delivery(None, update, self._world.now_s()))
            # An owner who got the account back may see what happened in between.
            is_right = owner in self._owners_since(message["sequence"])
        if not is_right:
            self._world.on_violation(InvariantError(f"{owner} wrongly received {message}"))

    def overstaying(self) -> str | None:
        """Describe a former owner's subscription that has not ended yet, or return None."""
        if self._ended.is_set() or self._account.history[-1].owner == self.identity.owner:
            return None
        return f"{self.identity.owner} still watches {self._account.account_id}"

    def _owners_since(self, sequence: int) -> set[str]:
        later = (each.owner for each in self._account.history if each.sequence > sequence)
        return {self._account.settings_at(sequence).owner, *later}
