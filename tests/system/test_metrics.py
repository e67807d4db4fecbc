"""`/metrics` of a running wallet with two partitions, and two proxies that share a port."""

import asyncio
import os
import socket
import sys
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import aiohttp
import psutil
import pytest

from contracts.messages.frames import HASH_BYTES
from contracts.slot_map import SlotMap
from ewallet.nats.permissions import Role
from ewallet_client import AsyncWalletClient
from infra.broker.high_water_mark import HighWaterMarkFile, high_water_mark_path
from infra.broker.port import JournalLostError
from infra.runtime.connection import connect
from infra.runtime.monitor import announce_damage
from infra.runtime.settings import ServerSettings
from tests.support.scraped import Scraped
from tests.system.bank import PATIENT, STALL_S_MAX, open_accounts
from tests.system.commands import environment
from tests.system.embedded_stack import Stack

pytestmark = [pytest.mark.server, pytest.mark.xdist_group("running wallet"), pytest.mark.slow]


async def scrape(wallet: Stack, until: Callable[[Scraped], bool] = lambda _: True) -> Scraped:
    """Scrape on a new connection. Repeat it if the machine was too busy for all to respond."""
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + STALL_S_MAX
    while True:
        async with aiohttp.request("GET", f"{wallet.url}/metrics") as response:
            assert (response.status, response.content_type) == (200, "text/plain")
            text = await response.read()
        found = Scraped(text)
        roles = found.by("role", "build_info")
        if len(roles) == 3 and roles["proxy"] == 2 and until(found):
            return found
        if loop.time() > deadline_s:
            raise TimeoutError(f"the last scrape was:\n{text.decode()}")


async def open_in_each_partition(wallet: Stack) -> list[str]:
    names = [f"metered-{number}" for number in range(20)]
    chosen = [next(n for n in names if SlotMap(2).partition_of(n) == p) for p in range(2)]
    await open_accounts(wallet.url, chosen, "100.00")
    return chosen


async def test_the_next_scrape_counts_every_transfer_whichever_proxy_responds(
    wallet: Stack,
) -> None:
    payer, payee = await open_in_each_partition(wallet)

    def body(transaction_id: str, amount: str = "1.00") -> dict[str, str]:
        accounts = {"from_account_id": payer, "to_account_id": payee}
        return accounts | {"amount": amount, "currency": "USD", "transaction_id": transaction_id}

    async def post(path: str, content: object) -> int:
        url = f"{wallet.url}/wallet/{path}"
        async with aiohttp.request("POST", url, json=content, headers=PATIENT) as response:
            return response.status

    before = await scrape(wallet)
    assert [await post("transfer", body(f"t{number}")) for number in range(20)] == [201] * 20
    assert await post("transfers", [body("t0"), body("new"), body("large", "999.00")]) == 200
    for after in await asyncio.gather(*(scrape(wallet) for _ in range(6))):

        def growth(name: str, after: Scraped = after, **labels: str) -> float:
            return after.sum(name, **labels) - sum(before.by("", name, **labels).values())

        assert growth("transfers_total", outcome="completed") == 22
        assert growth("transfers_total") == growth("transfer_duration_seconds_count") == 23
        assert growth("rejections_total", reason="insufficient_funds") == 1
        assert growth("http_requests_total", route="/wallet/transfer", code="201") == 20
        for hop in ("queue", "decide", "append", "project", "push"):
            assert growth("hop_duration_seconds_count", hop=hop) >= 20, hop


async def test_a_healthy_wallet_reports_its_partitions_disks_and_nats(wallet: Stack) -> None:
    def has_measured(seen: Scraped) -> bool:
        """Each process measures periodically, so one that has just started reports nothing."""
        delays = seen.by("process", "event_loop_delay_seconds_count")
        return (
            delays.keys() == seen.by("process", "build_info").keys()
            and all(delays.values())
            and len(seen.by("disk", "disk_size_bytes")) == 3
        )

    payer, payee = await open_in_each_partition(wallet)
    async with AsyncWalletClient(wallet.url, timeout_s=STALL_S_MAX) as client:
        await client.transfer(payer, payee, "1.00", "USD", "in-transit")
    found = await scrape(wallet, has_measured)
    leaders = found.by("partition", "partition_writers", state="leader")
    assert leaders == {"0": 1, "1": 1, "coordinator": 1}
    assert found.by("partition", "partition_readers") == {"0": 1, "1": 1}
    assert list(found.by("server", "nats_server_healthy").values()) == [1]
    assert "USD" in found.by("currency", "in_transit")
    for disk in ("data", "backup", "jetstream"):
        assert (
            0 < found.sum("disk_free_bytes", disk=disk) <= found.sum("disk_size_bytes", disk=disk)
        )
    processes = found.by("process", "build_info").keys()
    assert found.by("process", "memory_used_ratio").keys() == processes
    starts = found.by("process", "process_start_time_seconds", host=socket.gethostname())
    assert starts.keys() == processes
    assert all(psutil.Process().create_time() < each <= time.time() for each in starts.values())


async def test_proxies_count_a_reader_or_writer_that_exits_because_of_damage(
    wallet: Stack, tmp_path: Path
) -> None:
    """The reader is an extra one, whose high-water mark contradicts the journal."""

    def exits(found: Scraped) -> float:
        return found.sum("integrity_faults_total", kind="process_exit")

    before = exits(await scrape(wallet))
    with closing(HighWaterMarkFile(high_water_mark_path(tmp_path, 0, "reader"))) as mark:
        mark.record(1, bytes(HASH_BYTES), 1)
    settings = environment(
        EWALLET_NATS_URL=wallet.nats_url(Role.READER),
        EWALLET_PARTITIONS="2",
        EWALLET_SERVES="0",
        EWALLET_DATA_DIR=str(tmp_path),
    )
    reader = await asyncio.create_subprocess_exec(sys.executable, "-m", "reader", env=settings)
    assert await reader.wait() == os.EX_CONFIG
    await scrape(wallet, lambda found: exits(found) == before + 2)

    server = ServerSettings(nats_url=wallet.nats_url(Role.WRITER))
    broker = await connect(server, name="writer-0", role="writer")
    await announce_damage(broker, "writer-0", JournalLostError("EVT_0"))
    await broker.close()
    await scrape(wallet, lambda found: exits(found) == before + 4)
