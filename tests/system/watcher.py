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
"""Hang guard."""


@dataclass
class Watcher:
    """Keeps all messages in order."""

    url: str
    begun: dict[str, int] = field(default_factory=dict)
    """Account to the sequence of its first state."""
    sequences: dict[str, int] = field(default_factory=dict)
    """Account to its last sequence."""
    balances: dict[str, str] = field(default_factory=dict)
    """Account to its last balance."""
    changes: dict[str, list[Any]] = field(default_factory=dict)
    losses: list[str] = field(default_factory=list)
    """The reason for each disconnect."""
    faults: Counter[str] = field(default_factory=Counter)
    reads: asyncio.Event = field(default_factory=asyncio.Event)
    """While cleared, the watcher stops reading from its socket."""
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

    async def reach(self, sequences: dict[str, int]) -> None:
        """Wait until messages about all accounts have reached these sequences."""
        while any(self.sequences.get(name, 0) < at for name, at in sequences.items()):
            self.more.clear()
            await self.more.wait()

    def _take(self, news: AccountUpdate) -> None:
        account_id, sequence = news["account_id"], news["sequence"]
        self.faults["conflated"] += news["conflated"]
        self.faults["out of order"] += sequence < self.sequences.get(account_id, 0)
        if news["type"] == "change":
            self.faults["twice"] += sequence == self.sequences[account_id]
            self.changes.setdefault(account_id, []).append(SimpleNamespace(**news))
        else:
            # A state that doesn't match the preceding changes reveals a lost message.
            known = self.balances.get(account_id, news["balance"])
            self.faults["changes lost"] += news["balance"] != known
        self.begun.setdefault(account_id, sequence)
        self.sequences[account_id] = sequence
        self.balances[account_id] = news["balance"]
        self.more.set()
