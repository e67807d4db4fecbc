"""`ewallet upgrade finalize` is killed at each step, on a cluster of 2.0 whose clients pay."""

import asyncio
import signal
import socket
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import aiohttp
import pytest

from contracts.partitions import all_partitions
from contracts.subjects import LEASES_STREAM, queue_stream
from contracts.versions import RELEASE
from ewallet.host.ports import free_loopback_ports
from tests.backup_settings import backup_in
from tests.connections import connected
from tests.nats_cluster import SERVERS, NatsCluster, clustered
from tests.polling import until
from tests.previous_release import REPOSITORY, extract_previous_release
from tests.system.bank import ACCOUNTS, STALL_S_MAX, Bank, minor, open_accounts, read_model
from tests.system.commands import environment, ewallet

pytestmark = [pytest.mark.server, pytest.mark.external]

PARTITIONS: Final = 2
CLIENTS: Final = 8
OUTCOMES: Final = 10 * CLIENTS
"""Outcomes required between two steps."""
QUEUES: Final = tuple(queue_stream(each) for each in all_partitions(PARTITIONS))
STREAMS: Final = (LEASES_STREAM, *QUEUES)
"""In the order of their conversion."""


class Wallet:
    """The services of a wallet on three NATS servers."""

    def __init__(self, cluster: NatsCluster, folder: Path) -> None:
        self.cluster = cluster
        self._folder = folder
        self._backup = backup_in(folder)
        (self._port,) = free_loopback_ports(1)
        self.url = f"http://127.0.0.1:{self._port}"

    def settings(self, role: str) -> dict[str, str]:
        return self._backup | {
            "EWALLET_NATS_URL": ",".join(self.cluster.nats_urls(role)),
            "EWALLET_NATS_MONITOR_URL": ",".join(self.cluster.monitor_urls),
            "EWALLET_PARTITIONS": str(PARTITIONS),
            "EWALLET_REPLICAS": str(SERVERS),
            "EWALLET_HTTP_PORT": str(self._port),
        }

    @contextmanager
    def service(self, role: str, name: str, source: Path = REPOSITORY) -> Iterator[None]:
        """Run a service from a release's source, and yield once it is ready."""
        ready = self._folder / f"{name}.ready"
        settings = self.settings(role) | {
            "EWALLET_DATA_DIR": str(self._folder / name),
            "EWALLET_READY_FILE": str(ready),
        }
        command = [sys.executable, "-m", role]
        with subprocess.Popen(command, cwd=source, env=environment(**settings)) as process:
            try:
                until(ready.exists, bool)
                yield
                assert process.poll() is None, f"{name} has exited"
            finally:
                process.kill()

    async def run(self, *words: str) -> str:
        """Run an operator's command that must succeed, and return its output."""
        return await asyncio.to_thread(ewallet, *words, **self.settings("writer"))


@pytest.fixture
def wallet(tmp_path: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Wallet]:
    """Return a wallet that the previous release created, with the services of this one."""
    previous = extract_previous_release(tmp_path_factory.mktemp("previous"))
    with clustered(tmp_path / "cluster", PARTITIONS) as cluster, ExitStack() as services:
        wallet = Wallet(cluster, tmp_path)
        with wallet.service("writer", "old-writer", previous):
            pass
        for name in ("writer-1", "writer-2", "reader-1", "proxy-1"):
            services.enter_context(wallet.service(name.partition("-")[0], name))
        yield wallet


def kill_finalization(wallet: Wallet, stream: str, *, is_deleted: bool) -> None:
    """Kill the command just before it deletes a stream, or before its next request after that.

    The command reaches NATS through a relay, which never forwards that request.
    """
    deletion = f"$JS.API.STREAM.DELETE.{stream} ".encode()
    server = urlsplit(wallet.cluster.nats_urls("writer")[0])
    with socket.create_server(("127.0.0.1", 0)) as relay, ExitStack() as stack:
        relay.settimeout(STALL_S_MAX)
        url = f"nats://{server.username}:{server.password}@127.0.0.1:{relay.getsockname()[1]}"
        settings = wallet.settings("writer") | {"EWALLET_NATS_URL": url}
        command = [sys.executable, "-m", "ewallet", "upgrade", "finalize"]
        process = stack.enter_context(subprocess.Popen(command, env=environment(**settings)))
        client = stack.enter_context(relay.accept()[0])
        nats = stack.enter_context(socket.create_connection(("127.0.0.1", server.port or 0)))
        stack.enter_context(ThreadPoolExecutor()).submit(forward, nats, client)
        stack.callback(nats.shutdown, socket.SHUT_RDWR)
        stack.callback(process.kill)
        has_requested_deletion = False
        for line in stack.enter_context(client.makefile("rb")):
            if deletion in line:
                if not is_deleted:
                    break
                has_requested_deletion = True
            elif has_requested_deletion and b"$JS.API." in line:
                break
            nats.sendall(line)
        else:
            pytest.fail(f"the command ended before it converted {stream}")
    assert process.returncode == -signal.SIGKILL


def forward(source: socket.socket, target: socket.socket) -> None:
    with suppress(ConnectionError):
        while data := source.recv(65_536):
            target.sendall(data)


async def layout(cluster: NatsCluster) -> list[tuple[str, int]]:
    """Return the storage and the replica count of each of `STREAMS`."""
    async with connected(",".join(cluster.nats_urls("writer"))) as broker:
        configs = [(await broker.api(f"STREAM.INFO.{each}"))["config"] for each in STREAMS]
    return [(each["storage"], each["num_replicas"]) for each in configs]


async def await_payments(bank: Bank) -> None:
    """Wait for more outcomes. A partition that doesn't serve soon blocks all clients."""
    async with asyncio.timeout(STALL_S_MAX):
        await bank.reach(len(bank.reported) + OUTCOMES)


async def check_payments(session: aiohttp.ClientSession, bank: Bank) -> None:
    """Check that the balances are the sums of the payments that clients were told had succeeded."""
    shown = await read_model(session, bank.url, bank)
    expected = Counter[str]()
    for (payer, transaction_id), outcome in bank.reported.items():
        if outcome["http"] == 201:
            transfer = shown[f"{payer} {transaction_id}"]
            expected[payer] -= minor(transfer["amount"])
            expected[transfer["to_account_id"]] += minor(transfer["amount"])
    assert any(expected.values())
    assert Counter({each: minor(shown[each]["balance"]) for each in ACCOUNTS}) == expected


@pytest.mark.parametrize("is_deleted", [False, True], ids=["before deletion", "after deletion"])
@pytest.mark.parametrize("stream", STREAMS)
async def test_a_killed_finalization_is_completed_by_the_next_and_loses_no_payment(
    wallet: Wallet, stream: str, *, is_deleted: bool
) -> None:
    assert await layout(wallet.cluster) == len(STREAMS) * [("memory", SERVERS)]
    await open_accounts(wallet.url, overdraft_limit="1000.00")
    bank = Bank(wallet.url)
    async with aiohttp.ClientSession() as session:
        async with asyncio.TaskGroup() as clients:
            for number in range(CLIENTS):
                clients.create_task(bank.run_client(session, number))
            await await_payments(bank)
            await asyncio.to_thread(kill_finalization, wallet, stream, is_deleted=is_deleted)
            await await_payments(bank)  # writers recreate a deleted stream

            status = await wallet.run("upgrade", "status")
            assert status.startswith(f"cluster version {RELEASE}\n")
            converted = STREAMS.index(stream) + (1 if is_deleted else 0)
            if left := STREAMS[converted:]:
                assert f"in memory: {', '.join(left)}. Run `ewallet upgrade finalize`" in status
            else:
                assert "No upgrade is under way" in status

            await wallet.run("upgrade", "finalize")
            await await_payments(bank)
            bank.is_over = True
        await check_payments(session, bank)
    assert "No upgrade is under way" in await wallet.run("upgrade", "status")
    assert await layout(wallet.cluster) == [("file", SERVERS)] + len(QUEUES) * [("memory", 1)]
    await wallet.run("verify")
