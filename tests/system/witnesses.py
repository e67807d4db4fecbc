"""Clients that remember all that a wallet has shown them, and look for it in the restored one."""

import asyncio
import random
from collections import Counter
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager, suppress
from itertools import count
from typing import Any, Final, NamedTuple

import aiohttp

from ewallet_client import AsyncWalletClient
from tests.system.bank import (
    ACCOUNTS,
    OUTCOME_STATUSES,
    PATIENT,
    PROTOCOLS,
    RETRY_S,
    STALL_S_MAX,
    minor,
)

SAVINGS: Final = [f"savings-{number}" for number in range(4)]
"""These accounts only receive, so a lower balance than an earlier one means a lost payment."""
FULL: Final = "full"
"""This account is at its maximum balance, so the payee's partition rejects every payment to it."""
BANK: Final = "bank"
_PAYING_CLIENTS: Final = 32


class Payment(NamedTuple):
    """A request, which a retry repeats unchanged."""

    transaction_id: str
    payer: str
    payee: str
    dollars: int
    protocol: str


class Outcome(NamedTuple):
    """The response that decides a payment."""

    status: int
    body: dict[str, Any]
    is_replayed: bool


class Witnesses:
    """Clients that pay, read balances and follow the feed, until the wallet dies."""

    def __init__(self) -> None:
        self.outcomes: dict[Payment, Outcome] = {}
        self.unknown: set[Payment] = set()
        """The payments that were sent, and have no outcome."""
        self.balances: dict[str, int] = {}
        """The highest balance that each of SAVINGS has shown, in cents."""
        self.events: list[dict[str, Any]] = []
        self.cursor = ""

    async def run(self, session: aiohttp.ClientSession) -> None:
        """Return when every client has lost its connection."""
        async with asyncio.TaskGroup() as clients:
            for number in range(_PAYING_CLIENTS):
                clients.create_task(_until_disconnected(self._pay(session, number)))
            for consistency in ("linearizable", "stale"):
                clients.create_task(_until_disconnected(self._read(session, consistency)))
            clients.create_task(_until_disconnected(self._follow(session)))

    async def _pay(self, session: aiohttp.ClientSession, client: int) -> None:
        rng = random.Random(client)
        for number in count():
            user, friend = rng.sample(ACCOUNTS, 2)
            routes = [(user, friend), (user, friend), (user, FULL), (BANK, rng.choice(SAVINGS))]
            payer, payee = rng.choice(routes)
            dollars = rng.randint(1, 30)
            payment = Payment(f"t-{client}-{number}", payer, payee, dollars, rng.choice(PROTOCOLS))
            self.unknown.add(payment)
            self.outcomes[payment] = await _decide(session, payment)
            self.unknown.remove(payment)

    async def _read(self, session: aiohttp.ClientSession, consistency: str) -> None:
        while True:
            for account_id in SAVINGS:
                balance = await _balance(session, account_id, consistency)
                self.balances[account_id] = max(balance, self.balances.get(account_id, 0))

    async def _follow(self, session: aiohttp.ClientSession) -> None:
        while True:
            page = await _page(session, self.cursor)
            self.events += page["events"]
            self.cursor = page["cursor"]

    async def losses(self, session: aiohttp.ClientSession) -> Counter[str]:
        """Count what a restored wallet lacks, by kind. The retries come last, since they pay."""
        lost = Counter[str]()
        for account_id, shown in self.balances.items():
            if await _balance(session, account_id) < shown:
                lost["balances"] += 1

        restored = {event["id"]: event for event in await _events_after(session, "")}
        lost["events"] = sum(restored.get(event["id"]) != event for event in self.events)
        try:
            later = await _events_after(session, self.cursor)
        except aiohttp.ClientResponseError:
            lost["cursors"] += 1
        else:
            followed = Counter(event["id"] for event in (*self.events, *later))
            lost["events that the cursor skips"] = len(restored.keys() - followed.keys())
            lost["events that the cursor repeats"] = followed.total() - len(followed)

        retries = await asyncio.gather(*(_decide(session, each) for each in self.outcomes))
        for first, retry in zip(self.outcomes.values(), retries, strict=True):
            if retry != first._replace(is_replayed=True):
                lost["payments" if first.status == 201 else "rejections"] += 1
        return +lost

    async def retry_unknown(self, session: aiohttp.ClientSession) -> None:
        """Get the outcome of every payment that has none."""
        while self.unknown:
            payment = self.unknown.pop()
            self.outcomes[payment] = await _decide(session, payment)

    def expected_balances(self) -> dict[str, int]:
        """Return each account's balance in cents, if every completed payment has paid once."""
        balances = dict.fromkeys([*ACCOUNTS, *SAVINGS, FULL, BANK], 0)
        for payment, outcome in self.outcomes.items():
            if outcome.status == 201:
                balances[payment.payer] -= 100 * payment.dollars
                balances[payment.payee] += 100 * payment.dollars
        return balances


async def open_accounts(url: str, key: str) -> None:
    async with AsyncWalletClient(url, key=key, timeout_s=STALL_S_MAX) as client:
        await asyncio.gather(
            client.open_account(BANK, "USD", "unlimited"),
            client.open_account(FULL, "USD", max_balance="0.00"),
            *(client.open_account(account_id, "USD", "20.00") for account_id in ACCOUNTS),
            *(client.open_account(account_id, "USD") for account_id in SAVINGS),
        )


@asynccontextmanager
async def session_of(url: str, key: str) -> AsyncIterator[aiohttp.ClientSession]:
    headers = {"Authorization": f"Bearer {key}"} | PATIENT
    connector = aiohttp.TCPConnector(limit=2 * _PAYING_CLIENTS)
    async with aiohttp.ClientSession(url, connector=connector, headers=headers) as session:
        yield session


async def all_balances(session: aiohttp.ClientSession) -> dict[str, int]:
    """Return every account's balance in cents."""
    page = await _get(session, "/wallet/accounts", {"limit": "100"})
    return {each["account_id"]: minor(each["balance"]) for each in page["accounts"]}


async def _until_disconnected(client: Coroutine[None, None, None]) -> None:
    with suppress(aiohttp.ClientConnectionError, aiohttp.ClientPayloadError):
        await client


async def _decide(session: aiohttp.ClientSession, payment: Payment) -> Outcome:
    """Send a payment until it has an outcome."""
    body = {
        "transaction_id": payment.transaction_id,
        "from_account_id": payment.payer,
        "to_account_id": payment.payee,
        "amount": f"{payment.dollars}.00",
        "currency": "USD",
    }
    headers = {"Wallet-Coordination": payment.protocol}
    while True:
        async with session.post("/wallet/transfer", json=body, headers=headers) as response:
            reply = await response.json(content_type=None)
        if response.status in OUTCOME_STATUSES:
            return Outcome(response.status, reply, "Idempotent-Replayed" in response.headers)
        assert response.status in {202, 503}, reply
        await asyncio.sleep(RETRY_S)


async def _get(session: aiohttp.ClientSession, path: str, parameters: dict[str, str]) -> Any:
    """Read until the wallet is available. Raise ClientResponseError if it rejects the request."""
    while True:
        async with session.get(path, params=parameters, headers={"Prefer": "wait=1"}) as response:
            if response.status not in {503, 504}:
                response.raise_for_status()
                return await response.json()
        await asyncio.sleep(RETRY_S)


async def _balance(
    session: aiohttp.ClientSession, account_id: str, consistency: str = "linearizable"
) -> int:
    account = await _get(session, f"/wallet/accounts/{account_id}", {"consistency": consistency})
    return minor(account["balance"])


async def _page(session: aiohttp.ClientSession, cursor: str) -> Any:
    position = {"cursor": cursor} if cursor else {}
    return await _get(session, "/wallet/events", {"limit": "500"} | position)


async def _events_after(session: aiohttp.ClientSession, cursor: str) -> list[dict[str, Any]]:
    events = []
    while True:
        page = await _page(session, cursor)
        events += page["events"]
        cursor = page["cursor"]
        if not page["has_more"]:
            return events
