"""Responses stay correct when services are isolated, paused or restarted with corrupt files."""

import asyncio
import time
from random import Random
from typing import Final

import aiohttp
import pytest

from tests.e2e.clients.audit import check
from tests.e2e.clients.load import PacedBank, loaded
from tests.e2e.cluster import SMALL_DISK, Cluster
from tests.e2e.faults import (
    Fault,
    deposed,
    fill_disk,
    inflict,
    leaders,
    leading,
    leading_writer,
    together,
    until,
)
from tests.e2e.journals import assert_all_whole_and_equal, damage, lacking

pytestmark = [pytest.mark.e2e, pytest.mark.server, pytest.mark.faults]

HANG_S: Final = 300.0
"""Hang guard."""
SEED: Final = 7
"""Decides how long pauses and splits last."""
TOGETHER: Final = (
    (Fault("pause", "NATS server"), Fault("split", "writer")),
    (
        Fault("split", "NATS server"),
        Fault("pause", "reader"),
        Fault("split", "proxy"),
    ),
)
"""Faults that happen at the same time, each to the service of its kind that leads."""
STALL: Final = "mkfifo /data/pipe && ln -f /data/pipe /data/watchdog-probe"
"""Blocks a watchdog's next write. Freezing a disk needs root: see `make availability`."""
RESUME: Final = "exec 3<>/data/pipe && rm /data/watchdog-probe /data/pipe"


async def test_several_faults_at_a_time_lose_nothing(
    cluster: Cluster, session: aiohttp.ClientSession, books: PacedBank
) -> None:
    rng = Random(SEED)
    async with asyncio.timeout(HANG_S), loaded(books, session) as load:
        for each in TOGETHER:
            faults = [
                Fault(fault.kind, await leading(fault.service, cluster, session)) for fault in each
            ]
            books.count(together(faults))
            await inflict(faults, cluster, rng)
            await load.settle()
            await asyncio.to_thread(cluster.await_ready)
    await check(session, books)


async def test_a_writer_that_was_paused_during_a_failover_is_fenced(
    cluster: Cluster, session: aiohttp.ClientSession, books: PacedBank
) -> None:
    writer, service = await leading_writer(cluster, session)
    fault = f"{service} paused until the other writer leads"
    async with asyncio.timeout(HANG_S), loaded(books, session, fault) as load:
        await asyncio.to_thread(cluster.pause, service)
        await deposed(writer, cluster, session)
        await load.settle()
        assert writer not in await leaders(cluster, session)
        await asyncio.to_thread(cluster.unpause, service)
        await load.settle()
        await asyncio.to_thread(cluster.await_ready)
        await load.settle()
    await check(session, books)
    assert_all_whole_and_equal(cluster)


async def test_a_server_whose_disk_stalls_is_taken_out_and_returns_by_itself(
    cluster: Cluster, session: aiohttp.ClientSession, books: PacedBank
) -> None:
    victim = await leading("NATS server", cluster, session)

    async def is_out() -> bool:
        return "its disk has stalled" in await asyncio.to_thread(cluster.logs, victim)

    async with asyncio.timeout(HANG_S), loaded(books, session, f"{victim} stalls") as load:
        await asyncio.to_thread(cluster.run_in, victim, "sh", "-c", STALL)
        await until(is_out)
        await load.settle()
        await asyncio.to_thread(cluster.run_in, victim, "sh", "-c", RESUME)
        await asyncio.to_thread(cluster.await_ready)
    await check(session, books)


async def test_a_bad_disk_costs_latency_until_it_is_replaced(
    cluster: Cluster, session: aiohttp.ClientSession, books: PacedBank
) -> None:
    """One NATS server's disk is full, later loses parts of three journals, and is then replaced.

    nats-server drops the content of a damaged block, except for what Raft's log still has.
    """
    victim = SMALL_DISK
    async with asyncio.timeout(2 * HANG_S), loaded(books, session) as load:
        costs = [books.count(f"full disk under {victim}")]
        await fill_disk(cluster, session, load)
        costs.append(books.count(f"kill -9 {victim}, three of its journals damaged"))
        await asyncio.to_thread(cluster.stop_hard, victim)
        await load.settle()
        await asyncio.to_thread(damage, cluster, victim)
        await asyncio.to_thread(cluster.start, victim)
        await asyncio.to_thread(cluster.await_ready)
        await load.settle()
    lost = await asyncio.to_thread(lacking, cluster, victim)
    await asyncio.to_thread(await_loss_logged, cluster, victim, lost)
    # Every journal is read once more from its beginning, whichever copy that comes from.
    await asyncio.to_thread(cluster.read_journals_again, "reader-1")
    await check(session, books)
    async with asyncio.timeout(HANG_S), loaded(books, session) as load:
        costs.append(books.count(f"new disk for {victim}"))
        await asyncio.to_thread(cluster.give_new_disk, victim)
        await load.settle()
    assert not any(cost.errors for cost in costs), "latency, not errors"
    await asyncio.to_thread(cluster.await_ready)
    await asyncio.to_thread(assert_all_whole_and_equal, cluster)
    await check(session, books)


def await_loss_logged(cluster: Cluster, server: str, streams: list[str]) -> None:
    """Wait until writers have logged that the server lost parts of these journals."""
    deadline_s = time.monotonic() + HANG_S
    while True:
        logs = cluster.logs("writer-1", "writer-2", lines=2_000)
        messages = [
            line for line in logs.splitlines() if f"//{server}:" in line and " lost " in line
        ]
        if all(any(f" {stream}," in line for line in messages) for stream in streams):
            return
        if time.monotonic() > deadline_s:
            raise TimeoutError(logs)
        time.sleep(0.5)
