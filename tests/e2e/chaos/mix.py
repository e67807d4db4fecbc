"""The everyday mix of docs/benchmarks.md on a fixed schedule, and the books that it must leave."""

import asyncio
import time
from collections import Counter, defaultdict
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from itertools import count, pairwise
from random import Random
from typing import Final
from uuid import UUID

import aiohttp

from tests.e2e.availability.schedule import GOOD_S
from tests.e2e.clients.audit import few_at_a_time, statement
from tests.e2e.clients.load import UNDONE
from tests.system.bank import minor
from tests.system.market import Document, send_until_decided

_USER_COUNT: Final = 1_000
_FEES: Final = "fees"
_HOLD_LIFETIME: Final = timedelta(minutes=1)
"""Holds expire, so that open ones don't look like a memory leak."""
_IN_FLIGHT_MAX: Final = 1_000
"""Further requests wait in the client, and that time counts. Docker's proxy for a published port
exits if it runs out of file descriptors.
"""
_METADATA: Final = {"note": "n" * 240, "address": "a" * 240}
"""Nearly the maximum, so that a light load fills a journal's first part, and NATS truncates it."""
_PROBES: Final = 12
"""Enough random payments to involve each of four partitions."""
_BECAUSE_OF_FAULT: Final = UNDONE | {"expiry_in_past"}


class Mix:
    """Clients that retry every request until its response is definite."""

    def __init__(self, url: str, session: aiohttp.ClientSession, seed: int) -> None:
        self._url = url
        self._session = session
        self._in_flight = asyncio.Semaphore(_IN_FLIGHT_MAX)
        self._rng = Random(seed)
        self._users = [self._uuid() for _ in range(_USER_COUNT)]
        self._entries = defaultdict[str, list[tuple[str, int]]](list)
        """By account, the id and signed amount of every acknowledged movement."""
        self._holds: list[str] = []
        self._newest = Counter[int]()
        """The highest sequence that a client has seen, per partition."""
        self.is_over = False
        self.finished = Counter[str]()
        """The number of requests of each kind."""
        self.bad_seconds: dict[int, float] = {}
        """The longest wait among the bad requests that were due in each second."""
        self.waits_s: list[float] = []
        self.wrong: list[str] = []
        """Responses that no fault excuses."""

    def _uuid(self) -> str:
        return str(UUID(int=self._rng.getrandbits(128), version=4))

    async def open_accounts(self) -> None:
        async def open_one(account: str) -> None:
            body = {"currency": "USD", "overdraft_limit": "1000000.00"}
            status, reply = await self._send("PUT", f"accounts/{account}", body)
            assert status in (200, 201), reply

        await few_at_a_time(map(open_one, [_FEES, *self._users]))

    async def run(self, began_s: float, rate: int) -> None:
        """Send `rate` requests a second until `is_over`, and wait for their responses."""
        kinds = (self._balance, self._history, self._transfer, self._purchase, self._hold)

        async def send(number: int) -> None:
            (kind,) = self._rng.choices(kinds, (5, 2, 1, 1, 1))
            try:
                is_served = await kind()
            except (AssertionError, KeyError, ValueError) as error:
                self.wrong.append(f"{kind.__name__} in second {number // rate}: {error!r}")
                is_served = False
            wait_s = time.monotonic() - began_s - number / rate
            self.finished[kind.__name__.lstrip("_")] += 1
            self.waits_s.append(wait_s)
            if wait_s > GOOD_S or not is_served:
                second = number // rate
                self.bad_seconds[second] = max(wait_s, self.bad_seconds.get(second, 0))

        async with asyncio.TaskGroup() as requests:
            for number in count():
                await asyncio.sleep(began_s + number / rate - time.monotonic())
                if self.is_over:
                    break
                requests.create_task(send(number))

    async def await_service(self) -> None:
        """Return once new payments have been accepted, and balances have shown them."""
        for _ in range(_PROBES):
            while not await self._transfer():
                pass
            await self._balance()

    async def _send(
        self, method: str, path: str, body: Document | None = None
    ) -> tuple[int, Document]:
        async with self._in_flight:
            return await send_until_decided(self._session, self._url, method, path, body)

    async def _get(self, path: str) -> Document:
        status, reply = await self._send("GET", path)
        assert status == 200, (path, reply)
        return reply

    def _learn(self, reply: Document) -> None:
        partition = reply["partition"]
        self._newest[partition] = max(self._newest[partition], reply["sequence"])

    # --- requests: each returns False if it was rejected because of a fault ---

    async def _balance(self) -> bool:
        seen = self._newest.copy()
        account = await self._get(f"accounts/{self._rng.choice(self._users)}")
        assert account["sequence"] >= seen[account["partition"]], f"stale: {account}, {seen}"
        self._learn(account)
        return True

    async def _history(self) -> bool:
        await self._get(f"accounts/{self._rng.choice(self._users)}/entries?limit=20")
        return True

    async def _transfer(self) -> bool:
        (transfer,) = self._chain(*self._rng.sample(self._users, 2))
        reply = await self._pay("transfer", transfer, [transfer])
        if reply:
            self._learn(reply)
        return reply is not None

    async def _purchase(self) -> bool:
        transfers = self._chain(*self._rng.sample(self._users, 2), _FEES)
        return await self._pay("transactions", {"transfers": transfers}, transfers) is not None

    async def _hold(self) -> bool:
        path = f"accounts/{self._rng.choice(self._users)}/holds/{self._uuid()}"
        expires_at = (datetime.now(UTC) + _HOLD_LIFETIME).isoformat(timespec="milliseconds")
        body = {"amount": "8.00", "expires_at": expires_at, "metadata": _METADATA}
        status, reply = await self._send("PUT", path, body)
        if status != 201:
            assert reply["code"] in _BECAUSE_OF_FAULT, reply
            return False
        self._holds.append(path)
        return True

    def _chain(self, *accounts: str) -> list[Document]:
        return [
            {
                "from_account_id": payer,
                "to_account_id": payee,
                "amount": f"{self._rng.randint(1, 50)}.00",
                "currency": "USD",
            }
            for payer, payee in pairwise(accounts)
        ]

    async def _pay(self, path: str, body: Document, transfers: list[Document]) -> Document | None:
        transaction_id = self._uuid()
        payment = body | {"transaction_id": transaction_id, "metadata": _METADATA}
        status, reply = await self._send("POST", path, payment)
        if status != 201:
            assert reply["code"] in _BECAUSE_OF_FAULT, reply
            return None
        for transfer in transfers:
            amount_minor = minor(transfer["amount"])
            self._entries[transfer["from_account_id"]].append((transaction_id, -amount_minor))
            self._entries[transfer["to_account_id"]].append((transaction_id, amount_minor))
        return reply

    # --- after the load ---

    async def check_holds(self) -> None:
        """Check that every acknowledged hold exists, and wait until it has expired."""

        async def check(path: str) -> None:
            while (hold := await self._get(path))["status"] == "open":  # noqa: ASYNC110
                await asyncio.sleep(1)
            assert hold["status"] == "expired", hold

        await few_at_a_time(map(check, self._holds))

    async def check_books(self) -> None:
        """Check that statements show every acknowledged payment once, and that totals are zero."""
        await few_at_a_time(map(self._check_account, [_FEES, *self._users]))
        (totals,) = (await self._get("totals"))["totals"]
        assert Decimal(totals["in_transit"]) == 0, totals
        assert Decimal(totals["positive"]) + Decimal(totals["negative"]) == 0, totals

    async def _check_account(self, account_id: str) -> None:
        signs = {"debit": -1, "credit": 1}
        shown = Counter(
            (entry["transaction_id"], signs[entry["direction"]] * minor(entry["amount"]))
            for entry in await statement(self._session, self._url, account_id)
        )
        expected = Counter(self._entries[account_id])
        assert shown == expected, f"{account_id}: {shown - expected}, not {expected - shown}"
        account = await self._get(f"accounts/{account_id}")
        assert minor(account["balance"]) == sum(amount for _, amount in expected.elements())
        assert minor(account["held"]) == 0, account
