"""Clients that put the embedded wallet under load and record its responses."""

import asyncio
import random
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any

import aiohttp

from contracts.coordination import COORDINATION_NAMES, Coordination
from ewallet_client import AsyncWalletClient

PROTOCOLS = tuple(
    name for protocol, name in COORDINATION_NAMES.items() if protocol is not Coordination.NONE
)
ACCOUNTS = [f"user-{number}" for number in range(20)]
CLIENTS = 24
OUTCOME_STATUSES = frozenset({201, 409, 422})
"""The HTTP statuses of a transfer's outcome. A TCC transfer whose reservation expired gets 409."""
RETRY_S = 0.05
PAUSE_S = 0.1
"""A client's pause between transfers. Without it, clients take the CPU that a restart needs."""
PATIENT = {"Prefer": "wait=60"}
"""A header that extends the wait on slow machines. The default wait for an outcome is 15 s."""
STALL_S_MAX = 60.0
"""Hang guard. Stall durations are measured elsewhere."""


@dataclass
class Bank:
    """Clients that retry each transfer until its outcome is known, and the outcomes they got."""

    url: str
    protocols: tuple[str, ...] = ("choreography",)
    """Requested in rotation."""
    prefix: str = "t"
    """Prefix of transaction ids. Each load on the same wallet needs its own."""
    reported: dict[tuple[str, str], dict[str, Any]] = field(default_factory=dict)
    errors: Counter[str] = field(default_factory=Counter)
    more: asyncio.Event = field(default_factory=asyncio.Event)
    is_over: bool = False

    async def reach(self, count: int) -> None:
        """Wait until `count` outcomes are known."""
        while len(self.reported) < count:
            self.more.clear()
            await self.more.wait()

    async def run_client(self, session: aiohttp.ClientSession, number: int) -> None:
        rng = random.Random(number)  # chooses accounts
        count = 0
        while not self.is_over:
            count += 1
            payer, payee = rng.sample(ACCOUNTS, 2)
            body = {
                "from_account_id": payer,
                "to_account_id": payee,
                "amount": f"{rng.randint(1, 9)}.00",
                "currency": "USD",
                "transaction_id": f"{self.prefix}-{number}-{count}",
            }
            protocol = self.protocols[count % len(self.protocols)]
            outcome = await self.transfer(session, body, protocol)
            self.reported[payer, body["transaction_id"]] = outcome
            self.more.set()
            await asyncio.sleep(PAUSE_S)

    async def transfer(
        self, session: aiohttp.ClientSession, body: dict[str, Any], protocol: str
    ) -> dict[str, Any]:
        url, headers = f"{self.url}/wallet/transfer", {"Wallet-Coordination": protocol} | PATIENT
        while True:
            try:
                async with session.post(url, json=body, headers=headers) as response:
                    if response.status in OUTCOME_STATUSES:
                        reply: dict[str, Any] = await response.json(content_type=None)
                        return reply | {"http": response.status}
                    self.errors[str(response.status)] += 1
            except (aiohttp.ClientError, ConnectionError) as error:
                self.errors[type(error).__name__] += 1
            await asyncio.sleep(RETRY_S)


async def open_accounts(
    url: str, account_ids: Iterable[str] = ACCOUNTS, overdraft_limit: str = "20.00"
) -> None:
    async with AsyncWalletClient(url, timeout_s=STALL_S_MAX, coalesce=True) as client:
        for account_id in account_ids:
            await client.open_account(account_id, "USD", overdraft_limit)


async def read_model(
    session: aiohttp.ClientSession, url: str, bank: Bank
) -> dict[str, dict[str, Any]]:
    """Return balances, and the outcome of every transfer, as the API shows them."""
    shown: dict[str, dict[str, Any]] = {}
    for account_id in ACCOUNTS:
        async with session.get(f"{url}/wallet/accounts/{account_id}") as response:
            shown[account_id] = await response.json()
    names = iter(list(bank.reported))

    async def fetch() -> None:
        for payer, transaction_id in names:
            path = f"/wallet/accounts/{payer}/transfers/{transaction_id}"
            async with session.get(f"{url}{path}") as response:
                assert response.status == 200, path
                shown[f"{payer} {transaction_id}"] = await response.json()

    async with asyncio.TaskGroup() as group:
        for _ in range(CLIENTS):
            group.create_task(fetch())
    return shown


async def some_transfers(url: str, count: int) -> None:
    """Open accounts `a` and `b`, and make `count` transfers of 1.00 between them."""
    await open_accounts(url, "ab", "1000.00")
    async with AsyncWalletClient(url, timeout_s=STALL_S_MAX, coalesce=True) as client:
        for number in range(count):
            await client.transfer("a", "b", "1.00", "USD", f"t{number}")


def minor(dollars: str) -> int:
    return int(dollars.replace(".", ""))
