"""A request costs the journals and the writers a small multiple of its size, however hostile it is.

The requests go through the HTTP server, the writers of four partitions and a reader, in virtual
time. The payer has one minor unit, so transfers to other partitions wait for each other's refunds.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from itertools import cycle, islice
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final, NamedTuple

import orjson
import pyarrow as pa
import pytest
from hypothesis import example, given

from contracts.coordination import Coordination
from contracts.messages.batches import TransferBatch
from contracts.messages.commands import OpenAccount
from contracts.messages.frames import decode_commands
from contracts.partitions import all_partitions
from contracts.slot_map import SlotMap
from contracts.subjects import command_subject, journal_stream, queue_stream
from proxy.http.app import App
from proxy.http.server import HttpServer
from proxy.http.whole_response import ARROW, JSON
from proxy.live.watches import Watches
from proxy.requests.fields import COORDINATION_HEADER
from simulation.loop import VirtualLoop
from tests.proxy.gateway.batch_lines import ids_in
from tests.proxy.http.client_socket import status_of
from tests.proxy.requests.arrow_streams import stream
from tests.proxy.world import World, submit
from tests.strategies import combinations_of, examples

SLOTS: Final = SlotMap(4)
POOR, RICH, NEAR = islice(ids_in(0, SLOTS), 3)
FAR, MISSING, LEADERLESS = (next(ids_in(partition, SLOTS)) for partition in (1, 2, 3))
LONG: Final = "💶" * 140
WAIT_S: Final = 15

JOURNAL_FACTOR: Final = 12
"""Most requests stay below 5. The worst are short Arrow rows that take a round of TCC each."""
WAITING_BYTES_PER_S: Final = 300
"""Each resend of a waiting request stores a small frame, however large the request is."""


class Attack(NamedTuple):
    """Some transfers from one payer, and how they are sent."""

    send: Callable[["Attack"], list[bytes]]
    payer: str = POOR
    payee: str = MISSING
    reference: str = LONG
    length: int = 100
    key_count: int = 1_000
    """Distinct ids, which repeat if there are more transfers."""
    repeats: int = 1
    protocol: str = "choreography"

    @property
    def keys(self) -> list[str]:
        return [f"t{number % self.key_count}" for number in range(self.length)]

    def leg(self, payer: str = "", payee: str = "") -> dict[str, str]:
        accounts = {"from_account_id": payer or self.payer, "to_account_id": payee or self.payee}
        return accounts | {"amount": "0.01", "currency": "USD", "reference": self.reference}

    @property
    def lines(self) -> list[dict[str, str]]:
        return [self.leg() | {"transaction_id": key} for key in self.keys]

    def request(self, method: str, path: str, body: Any, content_type: str = JSON) -> bytes:
        content = body if isinstance(body, bytes) else orjson.dumps(body)
        head = (
            f"{method} /wallet/{path} HTTP/1.1\r\nHost: localhost\r\nPrefer: wait={WAIT_S}\r\n"
            f"Content-Type: {content_type}\r\nContent-Length: {len(content)}\r\n"
        )
        if path.startswith("transfer"):
            head += f"{COORDINATION_HEADER}: {self.protocol}\r\n"
        return f"{head}\r\n".encode() + content


def transfers(attack: Attack) -> list[bytes]:
    return [attack.request("POST", "transfer", line) for line in attack.lines[:10]]


def transactions(attack: Attack) -> list[bytes]:
    legs = [attack.leg(payee=FAR), attack.leg(FAR, attack.payer), attack.leg(FAR)]
    bodies = [{"transaction_id": key, "transfers": legs} for key in attack.keys[:10]]
    return [attack.request("POST", "transactions", body) for body in bodies]


def holds(attack: Attack) -> list[bytes]:
    """Place, capture and void each hold at once."""
    body = {"amount": "0.01", "reference": attack.reference}
    return [
        request
        for line in attack.lines[:5]
        for path in [f"accounts/{attack.payer}/holds/{line['transaction_id']}"]
        for request in (
            attack.request("PUT", path, body),
            attack.request("POST", "transfer", line | {"hold_id": line["transaction_id"]}),
            attack.request("DELETE", path, b""),
        )
    ]


def account_batch(attack: Attack) -> list[bytes]:
    ids = islice(cycle(islice(ids_in(1, SLOTS), attack.key_count)), attack.length)
    accounts = [{"account_id": each, "currency": "USD"} for each in ids]
    return [attack.request("POST", "accounts", accounts)]


def json_batch(attack: Attack) -> list[bytes]:
    return [attack.request("POST", "transfers", attack.lines)]


def arrow_batch(attack: Attack) -> list[bytes]:
    """Use plain strings, so that the request has its decoded size."""
    table = pa.Table.from_pylist([line | {"amount_minor": 1} for line in attack.lines])
    return [attack.request("POST", "transfers", stream(table.drop_columns("amount")), ARROW)]


class Cost(NamedTuple):
    request_bytes: int
    journal_bytes: int
    commands: int
    """How many the writers had to decide, including each resend."""
    waited_s: float
    """The sum over all requests."""


@asynccontextmanager
async def serving(folder: Path) -> AsyncIterator[tuple[World, HttpServer]]:
    world = World(folder, SLOTS.partition_count)
    async with world.gateway() as gateway, world.reader(), world.writer(3):
        funds = {POOR: 1, RICH: 10**9, NEAR: 0, FAR: 0}
        await submit(gateway, *(OpenAccount(each, "USD", funds[each]) for each in funds))
        watches = Watches(world.proxy_connection, world.slots, gateway.query_partition)
        yield world, HttpServer(App(gateway, watches, Coordination.CHOREOGRAPHY))


def journal_bytes(world: World) -> int:
    journals = map(journal_stream, all_partitions(SLOTS.partition_count))
    return sum(len(each.data) for name in journals for each in world.server.streams[name].messages)


def commands_queued(world: World) -> int:
    messages = world.server.streams[queue_stream(0)].messages
    frames = [decode_commands(each.data) for each in messages if each.subject == command_subject(0)]
    return sum(
        each.count if isinstance(each, TransferBatch) else len(each.commands) for each in frames
    )


async def cost_of(attack: Attack) -> Cost:
    requests, loop = attack.send(attack), asyncio.get_running_loop()

    async def timed(request: bytes) -> float:
        started_s = loop.time()
        assert await status_of(server, request) in {200, 201, 202, 404, 409, 422}
        return loop.time() - started_s

    with TemporaryDirectory() as folder:
        async with serving(Path(folder)) as (world, server):
            bytes_before, commands_before, waited_s = (
                journal_bytes(world),
                commands_queued(world),
                0.0,
            )
            for _ in range(attack.repeats):
                waited_s += sum(await asyncio.gather(*map(timed, requests)))
            await asyncio.sleep(1)  # in virtual time: whatever goes on after the responses
            return Cost(
                attack.repeats * sum(map(len, requests)),
                journal_bytes(world) - bytes_before,
                commands_queued(world) - commands_before,
                waited_s,
            )


@pytest.mark.slow
@given(
    combinations_of(
        Attack,
        (json_batch, arrow_batch, transfers, transactions, holds, account_batch),
        (POOR, RICH),
        (MISSING, LEADERLESS, FAR, NEAR),
        (LONG, ""),
        (40, 2),
        (1_000, 1, 3),
        (1, 2),
        ("choreography",) * 3 + ("orchestration", "tcc", "2pc"),
    ).filter(lambda attack: attack.send is not holds or attack.protocol == "choreography")
)
@example(Attack(json_batch))
@example(Attack(arrow_batch, RICH, LEADERLESS, repeats=2))
@example(Attack(transactions))
@example(Attack(holds))
@example(Attack(transfers, protocol="tcc"))
@example(Attack(account_batch, key_count=1, repeats=2))
@examples(25)
def test_the_journals_grow_by_a_small_multiple_of_any_request(attack: Attack) -> None:
    with asyncio.Runner(loop_factory=lambda: VirtualLoop(3_600)) as runner:
        cost = runner.run(cost_of(attack))
    allowed = JOURNAL_FACTOR * cost.request_bytes + WAITING_BYTES_PER_S * cost.waited_s
    assert 0 < cost.journal_bytes <= allowed


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_a_batch_that_takes_a_round_for_each_line_is_not_resent_whole_each_time() -> None:
    """Resending all deferred lines would take 20,000 decisions."""
    cost = await cost_of(attack := Attack(json_batch, reference="", length=200))
    assert cost.waited_s < WAIT_S
    assert cost.commands <= 25 * attack.length


@pytest.mark.virtual_time
async def test_a_payroll_that_waits_for_a_leaderless_partition_is_stored_once() -> None:
    cost = await cost_of(attack := Attack(json_batch, RICH, LEADERLESS, length=500))
    assert cost.journal_bytes < cost.request_bytes
    assert cost.commands <= 10 * attack.length


@pytest.mark.virtual_time
async def test_lines_with_one_id_store_their_reference_once() -> None:
    cost = await cost_of(attack := Attack(arrow_batch, payee=NEAR, key_count=1, repeats=3))
    assert cost.journal_bytes < 40 * attack.length * attack.repeats
