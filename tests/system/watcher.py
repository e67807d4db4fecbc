"""A client that watches a bank's accounts, and reconnects whenever its connection is lost."""

import asyncio
from collections import Counter
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

from ewallet_client import AsyncWalletClient
from ewallet_client.types import AccountUpdate
from tests.system.bank import ACCOUNTS

OUTAGE_S_MAX = 60.0
"""Only to end a test that hangs."""


@dataclass
class Watcher:
    """Keeps all messages in order."""

    url: str
    begun: dict[str, int] = field(default_factory=dict)
    """Account to the sequence of its first state."""
    places: dict[str, int] = field(default_factory=dict)
    """Account to its last sequence."""
    balances: dict[str, str] = field(default_factory=dict)
    """Account to its last balance."""
    changes: dict[str, list[Any]] = field(default_factory=dict)
    losses: list[str] = field(default_factory=list)
    """Why it was cut off, each time."""
    faults: Counter[str] = field(default_factory=Counter)
    reads: asyncio.Event = field(default_factory=asyncio.Event)
    """Cleared: it leaves unread what comes."""
    more: asyncio.Event = field(default_factory=asyncio.Event)

    async def run(self) -> None:
        self.reads.set()
        async with (
            AsyncWalletClient(self.url, timeout_s=OUTAGE_S_MAX) as client,
            client.subscribe(*ACCOUNTS, on_loss=self.losses.append) as live,
        ):
            async for news in live:
                self._take(news)
                await self.reads.wait()

    async def reach(self, places: dict[str, int]) -> None:
        """Return when messages about all accounts have reached these sequences."""
        while any(self.places.get(name, 0) < at for name, at in places.items()):
            self.more.clear()
            await self.more.wait()

    def _take(self, news: AccountUpdate) -> None:
        account_id, sequence = news["account_id"], news["sequence"]
        self.faults["conflated"] += news["conflated"]
        self.faults["out of order"] += sequence < self.places.get(account_id, 0)
        if news["type"] == "change":
            self.faults["twice"] += sequence == self.places[account_id]
            self.changes.setdefault(account_id, []).append(SimpleNamespace(**news))
        else:
            # A state that the changes before it don't lead to shows a loss.
            known = self.balances.get(account_id, news["balance"])
            self.faults["changes lost"] += news["balance"] != known
        self.begun.setdefault(account_id, sequence)
        self.places[account_id] = sequence
        self.balances[account_id] = news["balance"]
        self.more.set()
