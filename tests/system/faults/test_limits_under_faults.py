"""Forced and plain refunds, credits and debits race for their limits while every role is killed."""

import asyncio
import signal
from collections import Counter
from collections.abc import Awaitable
from datetime import UTC, datetime
from functools import partial
from itertools import count
from typing import Final

import aiohttp
import pytest

from contracts.slot_map import SlotMap
from ewallet_client import AsyncWalletClient
from tests.system.bank import PROTOCOLS, STALL_S_MAX, Bank, minor
from tests.system.embedded_stack import Stack
from tests.system.market import Document, send_until_decided

pytestmark = [pytest.mark.server, pytest.mark.faults]

PARTITIONS: Final = 4
RACERS: Final = 50
"""Payments of 5.00 that race for each limit."""
BATCHED: Final = 10
LIMIT: Final = "128.00"
"""It admits half of them."""
DEATHS: Final = {1: "writer", 40: "reader", 70: "nats-server", 100: "proxy"}
"""The roles to kill, keyed by the number of known outcomes at that point."""


def _id_in(partition: int, prefix: str) -> str:
    names = (f"{prefix}-{number}" for number in count())
    return next(name for name in names if SlotMap(PARTITIONS).partition_of(name) == partition)


PEERS: Final = [_id_in(partition, "peer") for partition in range(PARTITIONS)]
ACCOUNTS: Final[dict[str, Document]] = {
    **{peer: {} for peer in PEERS},
    "capped": {"max_balance": LIMIT},
    "spender": {"spending_limit": {"amount": LIMIT, "per": "month"}},
}


async def test_no_race_and_no_crash_exceeds_a_payment_a_maximum_balance_or_a_spending_limit(
    stack: Stack,
) -> None:
    stack.configure(
        EWALLET_WRITERS="2",
        EWALLET_PARTITIONS=str(PARTITIONS),
        EWALLET_COORDINATION_CHOICES=",".join(PROTOCOLS),
    ).start()
    month = datetime.now(UTC).month
    async with (
        asyncio.timeout(4 * STALL_S_MAX),
        aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as session,
    ):
        race = _Race(stack, session)
        buyer, shop = _id_in(0, "buyer"), _id_in(1, "shop")
        for account_id, limits in (ACCOUNTS | {buyer: {}, shop: {}}).items():
            settings = {"currency": "USD", "overdraft_limit": "1000.00"} | limits
            await race.send("PUT", f"accounts/{account_id}", settings)
        await race.send("POST", "transfer", _leg(buyer, shop, "28.00") | {"transaction_id": "paid"})
        refund = _leg(shop, buyer, "5.00")
        refund["refund_of"] = {"from_account_id": buyer, "transaction_id": "paid"}

        # Payments that need this writer's partitions are under way when the writers die.
        stack.kill("writer", signal.SIGSTOP)
        await asyncio.gather(
            *(
                race.post("refund", n, "transfer", refund | {"force": n % 2 == 0})
                for n in range(RACERS)
            ),
            *race.in_every_way("credit", [(peer, "capped") for peer in PEERS]),
            *race.in_every_way("debit", [("spender", peer) for peer in PEERS]),
        )

        _, original = await race.send("GET", f"accounts/{buyer}/transfers/paid")
        shown = {
            account_id: (await race.send("GET", f"accounts/{account_id}"))[1]
            for account_id in (buyer, "capped", "spender")
        }
    assert (original["refunded"], shown[buyer]["balance"]) == ("25.00", "-3.00")
    assert race.paid_minor("refund", "refund_exceeded") == minor("25.00")
    credited_minor = race.paid_minor("credit", "max_balance_exceeded")
    assert 0 < credited_minor == minor(shown["capped"]["balance"]) <= minor(LIMIT)
    if datetime.now(UTC).month == month:  # otherwise there were two allowances
        spent_minor = race.paid_minor("debit", "spending_limit_exceeded")
        assert 0 < spent_minor == minor(shown["spender"]["spent"]) <= minor(LIMIT)
        assert minor(shown["spender"]["balance"]) == -spent_minor


class _Race:
    """Clients that retry until they know each outcome, and kill roles as the outcomes arrive."""

    def __init__(self, stack: Stack, session: aiohttp.ClientSession) -> None:
        self.send = partial(send_until_decided, session, stack.url)
        self._stack = stack
        self._session = session
        self._outcomes = Counter[tuple[str, str]]()
        """By the kind of payment, and its rejection's code or `completed`."""

    def in_every_way(self, kind: str, pairs: list[tuple[str, str]]) -> list[Awaitable[None]]:
        """Return payments between these pairs: by each protocol, as transactions and in a batch."""
        ways = [*PROTOCOLS, "transaction"]
        legs = [_leg(*pairs[n % len(pairs)], "5.00") for n in range(RACERS)]
        payments: list[Awaitable[None]] = []
        for n in range(BATCHED, RACERS):
            if (way := ways[n % len(ways)]) == "transaction":
                halves = [leg | {"amount": "2.50"} for leg in legs[n - 1 : n + 1]]
                payments.append(self.post(kind, n, "transactions", {"transfers": halves}))
            else:
                payments.append(self._transfer(kind, n, legs[n], way))
        return [self._batch(kind, legs[:BATCHED]), *payments]

    async def post(self, kind: str, number: int, path: str, body: Document) -> None:
        _, reply = await self.send("POST", path, body | {"transaction_id": f"{kind}-{number}"})
        self._count(kind, reply.get("code"))

    async def _transfer(self, kind: str, number: int, leg: Document, protocol: str) -> None:
        body = leg | {"transaction_id": f"{kind}-{number}"}
        reply = await Bank(self._stack.url).transfer(self._session, body, protocol)
        self._count(kind, reply.get("code"))

    async def _batch(self, kind: str, legs: list[Document]) -> None:
        transfers = [leg | {"transaction_id": f"{kind}-{n}"} for n, leg in enumerate(legs)]
        async with AsyncWalletClient(self._stack.url, timeout_s=4 * STALL_S_MAX) as client:
            async for outcome in client.transfer_batch(transfers):
                assert outcome["status"] != "pending"
                self._count(kind, outcome.get("code"))

    def _count(self, kind: str, code: str | None) -> None:
        self._outcomes[kind, code or "completed"] += 1
        if role := DEATHS.get(self._outcomes.total()):
            self._stack.kill_all(role)

    def paid_minor(self, kind: str, rejection: str) -> int:
        """Return what completed. The others hit their limit, or timed out in a failover."""
        codes = {code: times for (each, code), times in self._outcomes.items() if each == kind}
        assert codes.keys() - {"coordination_timed_out"} == {"completed", rejection}, codes
        assert sum(codes.values()) == RACERS
        return codes["completed"] * minor("5.00")


def _leg(payer: str, payee: str, amount: str) -> Document:
    return {"from_account_id": payer, "to_account_id": payee, "amount": amount, "currency": "USD"}
