"""The whole wallet on a cluster, as a client sees it."""

import asyncio
from typing import Any

import aiohttp
import pytest

from tests.e2e.clients.audit import get, statement
from tests.e2e.cluster import Cluster
from tests.system.bank import RETRY_S

pytestmark = [pytest.mark.e2e, pytest.mark.server]

PROTOCOLS = ("choreography", "orchestration", "tcc", "2pc")
PAYEES = [f"round-{number}" for number in (*range(8), 42)]
"""The last one stays in the treasury's partition, even after the other tests' splits into 16."""
ENTRY_S_MAX = 60.0
"""Hang guard."""


async def put(session: aiohttp.ClientSession, url: str, body: dict[str, Any]) -> dict[str, Any]:
    async with session.put(url, json=body) as response:
        assert response.status == 201
        opened: dict[str, Any] = await response.json()
        return opened


async def test_money_goes_round_within_and_across_partitions(
    cluster: Cluster, session: aiohttp.ClientSession
) -> None:
    wallet = f"{cluster.url}/wallet"
    bank = await put(
        session, f"{wallet}/accounts/treasury", {"currency": "USD", "overdraft_limit": "1000.00"}
    )
    crossed = set()
    for number, payee in enumerate(PAYEES):
        opened = await put(session, f"{wallet}/accounts/{payee}", {"currency": "USD"})
        protocol = PROTOCOLS[number % len(PROTOCOLS)]
        body = {
            "from_account_id": "treasury",
            "to_account_id": payee,
            "amount": "10.50",
            "currency": "USD",
            "transaction_id": f"round-{number}",
        }
        headers = {"Wallet-Coordination": protocol}
        async with session.post(f"{wallet}/transfer", json=body, headers=headers) as response:
            assert response.status == 201
            reply = await response.json()
            assert reply["status"] == "completed"
            used = response.headers["Wallet-Coordination"]
        is_across = opened["partition"] != bank["partition"]
        assert used == (protocol if is_across else "none")
        crossed.add(is_across)
        line = await first_entry(session, cluster.url, payee, opened["sequence"])
        assert (line["amount"], line["counterparty_id"]) == ("10.50", "treasury")
        seen = f"{wallet}/accounts/{payee}?min_sequence={line['sequence']}"
        assert (await get(session, seen))["balance"] == "10.50"
    assert crossed == {True, False}
    paid = reply["sequence"]
    shown = await get(session, f"{wallet}/accounts/treasury?min_sequence={paid}")
    assert shown["balance"] == f"-{10.50 * len(PAYEES):.2f}"


async def first_entry(
    session: aiohttp.ClientSession, url: str, account: str, opened: int
) -> dict[str, Any]:
    """Return an account's first entry, polling until the reader has it."""
    async with asyncio.timeout(ENTRY_S_MAX):
        while True:
            lines = await statement(session, url, account, min_sequence=opened)
            if lines:
                (line,) = lines
                return line
            await asyncio.sleep(RETRY_S)
