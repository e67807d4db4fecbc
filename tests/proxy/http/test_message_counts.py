"""Concurrent requests share broker messages, and a change that adds some fails here.

The requests go through the HTTP server, a writer and a reader, in virtual time. A message counts
once for each hop, to the broker and from it; acknowledgements and ReadIndex requests count too.
"""

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from typing import Final

import orjson
import pytest

from contracts.coordination import Coordination
from contracts.messages.commands import OpenAccount
from proxy.gateway.gateway import Gateway
from proxy.http.app import App
from proxy.http.server import HttpServer
from proxy.live.watches import Watches
from tests.proxy.http.client_socket import status_of
from tests.proxy.world import Services, submit

pytestmark = pytest.mark.virtual_time

ACCOUNTS: Final = [f"account-{number}" for number in range(200)]
REQUESTS: Final = 100


class CountingNetwork:
    """A network model without faults that counts hops."""

    def __init__(self) -> None:
        self.hops = 0

    def hop_s(self) -> float:
        self.hops += 1
        return 0.0001

    def disk_s(self) -> float:
        return 0.001

    def copies_s(self, subject: str) -> Sequence[float]:  # noqa: ARG002  # the port's
        return (0.0,)

    def loses_acknowledgement(self) -> bool:
        return False

    def survivors(self, count: int) -> int:
        return count

    def queue_survivors(self, count: int) -> int:
        return count


def request(method: str, path: str, body: object = None) -> bytes:
    content = b"" if body is None else orjson.dumps(body)
    head = f"{method} /wallet/{path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json"
    return f"{head}\r\nContent-Length: {len(content)}\r\n\r\n".encode() + content


def leg(payer: str, payee: str) -> dict[str, str]:
    return {"from_account_id": payer, "to_account_id": payee, "amount": "0.01", "currency": "USD"}


def balance(_key: str, accounts: Sequence[str]) -> bytes:
    return request("GET", f"accounts/{accounts[0]}")


def history(_key: str, accounts: Sequence[str]) -> bytes:
    return request("GET", f"accounts/{accounts[0]}/entries?limit=20")


def transfer(key: str, accounts: Sequence[str]) -> bytes:
    return request("POST", "transfer", {**leg(*accounts[:2]), "transaction_id": key})


def purchase(key: str, accounts: Sequence[str]) -> bytes:
    return purchase_with_random_fees(key, [*accounts[:2], "fees"])


def purchase_with_random_fees(key: str, accounts: Sequence[str]) -> bytes:
    legs = [leg(*accounts[:2]), leg(*accounts[1:])]
    return request("POST", "transactions", {"transaction_id": key, "transfers": legs})


def hold(key: str, accounts: Sequence[str]) -> bytes:
    return request("PUT", f"accounts/{accounts[0]}/holds/{key}", {"amount": "0.01"})


def hold_with_currency(key: str, accounts: Sequence[str]) -> bytes:
    body = {"amount": "0.01", "currency": "USD"}
    return request("PUT", f"accounts/{accounts[0]}/holds/{key}", body)


def mix(key: str, accounts: Sequence[str]) -> bytes:
    kinds = [balance] * 5 + [history] * 2 + [transfer, purchase, hold]
    return kinds[int(key) % len(kinds)](key, accounts)


@asynccontextmanager
async def serving(
    folder: Path, partitions: int, network: CountingNetwork
) -> AsyncIterator[HttpServer]:
    world = Services(folder, partitions)
    world.server.network_model = network
    connection = world.server.connect()
    gateway = Gateway(connection, "proxy", world.slots)
    async with world.serving(gateway), world.writer(), world.reader():
        await submit(gateway, *(OpenAccount(each, "USD", 10_000) for each in [*ACCOUNTS, "fees"]))
        watches = Watches(connection, world.slots, gateway.query_partition)
        yield HttpServer(App(gateway, watches, Coordination.CHOREOGRAPHY))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("workload", "partitions", "hops_max"),
    [
        (balance, 1, 6),
        (balance, 4, 18),
        (history, 1, 28),
        (history, 4, 40),
        (transfer, 1, 7),
        (transfer, 4, 55),
        (purchase, 1, 7),
        (purchase, 4, 130),
        (purchase_with_random_fees, 1, 7),
        (purchase_with_random_fees, 4, 140),
        (hold, 1, 13),
        (hold, 4, 44),
        (hold_with_currency, 1, 7),
        (hold_with_currency, 4, 26),
        (mix, 1, 28),
        (mix, 4, 160),
    ],
)
async def test_a_hundred_concurrent_requests_cause_few_messages(
    tmp_path: Path, workload: Callable[[str, Sequence[str]], bytes], partitions: int, hops_max: int
) -> None:
    network, rng = CountingNetwork(), Random(38)
    requests = [workload(str(key), rng.sample(ACCOUNTS, 3)) for key in range(REQUESTS)]
    async with serving(tmp_path, partitions, network) as server:
        before = network.hops
        statuses = await asyncio.gather(*(status_of(server, each) for each in requests))
        hops = network.hops - before
    assert set(statuses) <= {200, 201}
    assert 0 < hops <= hops_max


async def test_further_holds_on_an_account_need_no_query(tmp_path: Path) -> None:
    network = CountingNetwork()
    async with serving(tmp_path, 1, network) as server:
        for key in ("first", "second"):
            before = network.hops
            requests = [hold(key, [each]) for each in ACCOUNTS[:REQUESTS]]
            statuses = await asyncio.gather(*(status_of(server, each) for each in requests))
            hops = network.hops - before
    assert set(statuses) == {201}
    assert 0 < hops <= 7
