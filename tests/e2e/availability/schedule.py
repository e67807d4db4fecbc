"""An open-loop load: requests are due at fixed times, however long the earlier ones take."""

import asyncio
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass, field
from itertools import cycle
from random import Random
from typing import Final

import aiohttp

from tests.e2e.clients.load import Load, PacedBank, loaded
from tests.system.bank import ACCOUNTS, RETRY_S
from tests.system.market import send_until_decided

GOOD_S: Final = 1.0
"""A request is bad unless it has a definite response this long after it was due."""
AFTER_S: Final = 10.0
"""Bad seconds still count for this long after a fault, which is an election timeout."""


@dataclass
class ScheduledBank(PacedBank):
    """Clients that retry every request until its response is definite."""

    abandon_probability: float = 0
    """An abandoned transfer would count as a quick response."""
    rate: int = 40
    """Requests per second."""
    waits_s: dict[int, float] = field(default_factory=dict)
    """By the number of each finished request of the current load, how long it took."""

    @property
    def bad_seconds(self) -> list[int]:
        """The seconds of the current load in which a bad request was due."""
        return sorted({number // self.rate for number, s in self.waits_s.items() if s > GOOD_S})

    async def run_schedule(self, session: aiohttp.ClientSession) -> None:
        """Send requests until `is_over`, and wait for their responses."""
        self.waits_s = {}
        began_s = time.monotonic()
        others = (self.pay, self._list_entries, self.pay, self._list_entries, self._purchase)
        mix = [kind for other in others for kind in (self.read_balance, other)]

        async def send(number: int, due_s: float) -> None:
            cost = self.cost  # a second counts towards the fault during which it began
            cost.seconds.add(number // self.rate)
            await mix[number % len(mix)](session, f"{self.prefix}-{number}")
            self.waits_s[number] = time.monotonic() - due_s
            if self.waits_s[number] > GOOD_S:
                cost.bad_seconds.add(number // self.rate)

        async with asyncio.TaskGroup() as requests:
            number = 0
            while not self.is_over:
                due_s = began_s + number / self.rate
                await asyncio.sleep(due_s - time.monotonic())
                requests.create_task(send(number, due_s))
                number += 1

    async def read_balance(self, session: aiohttp.ClientSession, name: str) -> None:
        account = Random(name).choice(ACCOUNTS)
        while True:
            if await self._read(session, account, self._newest_seen(account)):
                return
            await asyncio.sleep(RETRY_S)

    def _newest_seen(self, account: str) -> int:
        return self.known.get(self.partitions.get(account, -1), 0)

    async def read_directly(self, session: aiohttp.ClientSession, proxy: str) -> None:
        """Read balances from a proxy's URL until `is_over`, without counting bad seconds.

        The load balancer would hide that a cut-off proxy serves stale ones.
        """
        accounts = cycle(ACCOUNTS)
        while not self.is_over:
            account = next(accounts)
            with suppress(TimeoutError):
                async with asyncio.timeout(GOOD_S):
                    await self._read(session, account, self._newest_seen(account), proxy)
            await asyncio.sleep(0.2)

    async def _list_entries(self, session: aiohttp.ClientSession, name: str) -> None:
        path = f"accounts/{Random(name).choice(ACCOUNTS)}/entries?limit=20"
        status, page = await send_until_decided(session, self.url, "GET", path)
        assert status == 200, page

    async def _purchase(self, session: aiohttp.ClientSession, name: str) -> None:
        await self.market.purchase(session, name, Random(name))

    async def pay(self, session: aiohttp.ClientSession, name: str) -> None:
        await self.make_transfer(session, name, "choreography", Random(name))


@asynccontextmanager
async def loaded_on_schedule(
    bank: ScheduledBank, session: aiohttp.ClientSession
) -> AsyncIterator[Load]:
    """Like `loaded`, with the open-loop load beside it, so that each fault has its bad seconds."""
    async with loaded(bank, session) as load, asyncio.TaskGroup() as tasks:
        tasks.create_task(bank.run_schedule(session))
        yield load
        bank.is_over = True
