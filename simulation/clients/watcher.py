"""A client that watches accounts, and resumes from its cursors whenever its connection ends."""

import asyncio
from collections.abc import Sequence
from contextvars import Context
from random import Random
from typing import Final

from contracts.cursors import EventCursor, parse_cursor
from proxy.access.identity import UNRESTRICTED
from proxy.access.quota import CallerLimits, Quota
from proxy.live.send_queue import Update
from proxy.live.watches import Watches
from simulation.audit.books import InvariantError
from simulation.cases import RESUMED, RESUMED_WITHIN_EVENT
from simulation.checks.changes import Changes
from simulation.processes import Delivery, unless_gone
from simulation.world import World

_LEAVE_PROBABILITY: Final = 0.05
"""After any message, even between two changes of one event."""


class Watcher:
    """Passes every message about its accounts to the auditor. It is the proxy's `Listener`."""

    def __init__(self, world: World, changes: Changes, rng: Random) -> None:
        self.identity = UNRESTRICTED
        self.quota = Quota(None, CallerLimits(), None)
        self._world = world
        self._changes = changes
        self._rng = rng
        self._cursors: dict[str, EventCursor | None] = {}
        self._dropped: str | None = None
        self._left = asyncio.Event()

    async def run(self, account_ids: Sequence[str]) -> None:
        """Watch accounts that exist, through any proxy, until cancelled."""
        while True:
            await asyncio.sleep(self._rng.random())
            proxy = self._rng.choice(self._world.routed_proxies)
            if not proxy.is_alive or (watches := proxy.watches) is None:
                continue
            self._left = asyncio.Event()
            self._world.cases[RESUMED] += bool(self._cursors)
            for account_id in account_ids:
                watches.watch(self, account_id, self._cursors.get(account_id))
            churn = asyncio.create_task(self._churn(watches, account_ids))
            await unless_gone(asyncio.ensure_future(self._left.wait()), proxy.gone)
            churn.cancel()
            self._left.set()
            for account_id in account_ids:
                if account_id != self._dropped:
                    watches.unwatch(self, account_id)
            self._dropped = None

    async def _churn(self, watches: Watches, account_ids: Sequence[str]) -> None:
        """Drop and resume each account in turn, so that announcements race payments."""
        for account_id in self._rng.sample(account_ids, len(account_ids)):
            watches.unwatch(self, account_id)
            self._dropped = account_id
            await asyncio.sleep(self._rng.random())
            watches.watch(self, account_id, self._cursors.get(account_id))
            self._dropped = None

    def deliver(self, update: Update) -> None:
        """See Listener."""
        Context().run(self._take, update)  # the client is no part of the proxy's process

    def _take(self, update: Update) -> None:
        message = update.message
        if self._left.is_set():
            return
        if message["type"] == "error":
            self._world.on_violation(InvariantError(f"a subscription failed: {message}"))
            return
        self._world.deliver(Delivery(None, update, self._world.now_s()))
        try:
            self._changes.take(message)
        except InvariantError as violation:
            self._world.on_violation(violation)
        cursor = self._cursors[update.account_id] = parse_cursor(message["cursor"])
        assert cursor is not None
        if self._rng.random() < _LEAVE_PROBABILITY:
            self._world.cases[RESUMED_WITHIN_EVENT] += cursor.remaining > 0
            self._left.set()
