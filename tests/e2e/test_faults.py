"""After the death of any part, or a restart of all, nothing is lost and nothing is done twice."""

import asyncio
from itertools import count
from typing import Any, Final

import aiohttp
import pytest

from tests.e2e.clients.audit import check, get
from tests.e2e.clients.load import BROKEN, LATENCY, PENDING, UNDONE, UNREACHABLE, PacedBank, loaded
from tests.e2e.clients.watcher import check_reported, watched
from tests.e2e.cluster import NATS, SERVICES, Cluster
from tests.e2e.faults import away, closed, leading, named
from tests.system.bank import ACCOUNTS

pytestmark = [pytest.mark.e2e, pytest.mark.server, pytest.mark.faults]

SOON: Final = {"Prefer": "wait=2"}
"""Requests a 202 after two seconds if the outcome is not known."""
HANG_S: Final = 300.0
"""Hang guard. The time that clients waited is printed at the end."""
SLOW_ELECTION: Final = LATENCY | {"GET 503"}
"""A linearizable read waits for 10 s, and the slowest elections take about as long."""
DEATHS: Final = {
    "NATS server": SLOW_ELECTION,
    "writer": LATENCY,
    "reader": LATENCY,
    "proxy-1": BROKEN,
    "proxy-2": BROKEN,
    "entry": UNREACHABLE,
}
"""The errors that clients may see when one of these dies."""


async def test_each_service_dies_in_turn_and_nothing_is_lost_duplicated_or_missed(
    cluster: Cluster, session: aiohttp.ClientSession, books: PacedBank
) -> None:
    """If one of the processes leads, that one dies."""
    async with watched(cluster) as watcher:
        async with asyncio.timeout(HANG_S), loaded(books, session) as load:
            assert not books.errors, "without a fault"
            for kind, expected in DEATHS.items():
                victim = await leading(kind, cluster, session)
                cost = books.count(f"kill -9 {victim}")
                await asyncio.to_thread(cluster.kill_process, victim)
                await load.settle()
                assert cost.seen <= expected, victim
                await asyncio.to_thread(cluster.await_ready)
        await check(session, books)
        await check_reported(watcher, books.history.statements)
    assert watcher.losses, "the proxy that told it was killed"


async def test_a_machine_may_die_with_all_that_is_on_it(
    cluster: Cluster, session: aiohttp.ClientSession, books: PacedBank
) -> None:
    kinds = ("NATS server", "writer", "reader", "proxy")
    machine = [await leading(kind, cluster, session) for kind in kinds]
    async with (
        asyncio.timeout(HANG_S),
        loaded(books, session, f"without {', '.join(machine)}") as load,
        away(cluster, *machine),
    ):
        await load.settle()
        assert books.cost.seen <= BROKEN | SLOW_ELECTION, (
            "latency, except for connections to its proxy"
        )
        await named(cluster, session, machine[0])
    await asyncio.to_thread(cluster.await_ready)
    await check(session, books)


async def test_of_two_hosts_that_are_taken_out_at_once_only_one_stops(
    cluster: Cluster, session: aiohttp.ClientSession, books: PacedBank
) -> None:
    def take_out(host: int) -> bool:
        try:
            cluster.take_out(f"nats-{host}")
        except AssertionError as failure:
            if "nothing was stopped" not in str(failure):
                raise
            return False
        return True

    before = cluster.containers()
    async with asyncio.timeout(HANG_S), loaded(books, session, "a host is taken out") as load:
        is_out = {1: False, 2: False}
        while not any(is_out.values()):  # Docker may not have found all services healthy yet
            outcomes = await asyncio.gather(*(asyncio.to_thread(take_out, each) for each in is_out))
            is_out = dict(zip(is_out, outcomes, strict=True))
        (host,) = (each for each in is_out if is_out[each])
        services = [each for each in SERVICES if each.endswith(f"-{host}")]
        assert await asyncio.to_thread(take_out, host), "a second call succeeds too"
        assert len(before - await asyncio.to_thread(cluster.containers)) == len(services)
        await load.settle()
        await asyncio.to_thread(cluster.start, *services)
        await asyncio.to_thread(cluster.await_ready)
    await check(session, books)


async def test_nothing_is_lost_when_everything_dies_at_once_and_gets_new_containers(
    cluster: Cluster, session: aiohttp.ClientSession, books: PacedBank
) -> None:
    async with asyncio.timeout(HANG_S), loaded(books, session, "kill -9 of everything") as load:
        await asyncio.to_thread(cluster.stop_hard, *SERVICES)
        await asyncio.to_thread(cluster.down)
        await asyncio.to_thread(cluster.up)
        await load.settle()
    await check(session, books)


async def test_without_a_quorum_writes_are_rejected_and_stale_reads_continue(
    cluster: Cluster, session: aiohttp.ClientSession, books: PacedBank
) -> None:
    fault = "without two NATS servers"
    async with asyncio.timeout(HANG_S), loaded(books, session, fault) as load:
        async with away(cluster, *NATS[:2]):
            rejected = await asyncio.gather(
                *(until_rejected(session, cluster.url, number) for number in range(len(ACCOUNTS)))
            )
            await named(cluster, session, *NATS[:2])
            await closed(cluster, session)
            for account in ACCOUNTS:
                await get(session, f"{cluster.url}/wallet/accounts/{account}?consistency=stale")
        await load.settle()
    assert set(books.errors) <= {PENDING, "503", "GET 503", *UNDONE}
    cluster.await_ready()
    await check(session, books)
    for payer, transaction_id in zip(ACCOUNTS, rejected, strict=True):
        path = f"/wallet/accounts/{payer}/transfers/{transaction_id}"
        async with session.get(f"{cluster.url}{path}") as response:
            assert response.status == 404, "a 503 says that nothing was sent"


async def until_rejected(session: aiohttp.ClientSession, url: str, number: int) -> str:
    """Try transfers of a payer until one is rejected because no writer takes it. Return its id.

    Before that, outcomes may stay unknown, until NATS notices that it has no majority.
    The amount is larger than any balance, so no money moves.
    """
    for attempt in count():
        body = {
            "from_account_id": ACCOUNTS[number],
            "to_account_id": ACCOUNTS[number - 1],
            "amount": "1000000.00",
            "currency": "USD",
            "transaction_id": f"rejected-{number}-{attempt}",
        }
        async with session.post(f"{url}/wallet/transfer", json=body, headers=SOON) as response:
            reply: dict[str, Any] = await response.json(content_type=None)
            if response.status == 202:
                continue
            assert response.status == 503, reply
            assert response.headers["Retry-After"] == "1"
            assert reply["code"] == "unavailable"
            return str(body["transaction_id"])
    raise AssertionError("there is always another attempt")
