"""The gateway queries readers, which may be slow, silent or dead."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from contracts.messages.queries import (
    AccountQuery,
    AccountResponse,
    ChangesQuery,
    CreditStepsQuery,
    EntriesQuery,
    Gap,
    NotFound,
    Overloaded,
    Query,
    Response,
    TransferQuery,
    UnfinishedQuery,
    UnfinishedResponse,
    encode_response,
)
from contracts.subjects import READER_QUEUE, query_all_subject, query_subject
from infra.broker.memory.broker import MemoryBroker
from proxy.problems import Problem
from tests.proxy.world import World, opening, submit, transfer, turns

pytestmark = pytest.mark.virtual_time

RETRY_S = 0.6
FOUND = encode_response(AccountResponse(0, 2, 0, "USD", 0, 0, 0))

Responder = Callable[[], Awaitable[bytes | None]]


class ScriptedReader:
    """A scripted reader for the first partition's queries."""

    def __init__(self, connection: MemoryBroker, response: Responder) -> None:
        self.connection = connection
        self.count = 0
        self.taken = asyncio.Event()
        self._response = response

    async def respond(self, _: bytes) -> bytes | None:
        self.count += 1
        self.taken.set()
        return await self._response()


@asynccontextmanager
async def scripted_reader(world: World, response: Responder) -> AsyncIterator[ScriptedReader]:
    """The in-memory broker picks subscribers in the order in which they subscribed."""
    scripted = ScriptedReader(world.server.connect(), response)
    await scripted.connection.serve(query_subject(0), scripted.respond, queue=READER_QUEUE)
    await scripted.connection.serve(query_all_subject(0), scripted.respond)
    yield scripted
    await scripted.connection.close()


async def never() -> bytes:
    return await asyncio.Future[bytes]()


async def not_able() -> None:
    return None


def after(seconds: float) -> Responder:
    async def delayed() -> bytes:
        await asyncio.sleep(seconds)
        return FOUND

    return delayed


async def timed(pending_query: Awaitable[Response]) -> tuple[float, Response]:
    """Return the response's latency in virtual seconds, and the response."""
    loop = asyncio.get_running_loop()
    begin_s = loop.time()
    response = await pending_query
    return loop.time() - begin_s, response


async def test_a_query_waits_for_a_reader_that_is_restarted(world: World) -> None:
    async with world.gateway() as gateway, world.writer():
        in_flight = asyncio.create_task(gateway.query(AccountQuery("a")))
        await turns()
        async with world.reader():
            await submit(gateway, opening("a"))
            response = await in_flight
            assert isinstance(response, NotFound | AccountResponse)
            assert isinstance(await gateway.query(AccountQuery("a")), AccountResponse)


async def test_a_query_that_no_reader_serves_times_out(world: World) -> None:
    async with world.gateway() as gateway:
        with pytest.raises(Problem):
            await gateway.query(AccountQuery("a"))


@pytest.mark.parametrize(
    "query",
    [
        AccountQuery("a"),
        AccountQuery("a", min_sequence=2),
        EntriesQuery("a", limit=1),
        TransferQuery("a", "t1"),
        CreditStepsQuery("b", "a", "t1"),
        UnfinishedQuery(limit=1),
        ChangesQuery([Gap("a", 0)], limit=1, min_sequence=2),
    ],
    ids=repr,
)
async def test_another_reader_soon_serves_a_query_that_went_to_a_dead_one(
    world: World, query: Query
) -> None:
    async with (
        world.gateway() as gateway,
        world.writer(),
        scripted_reader(world, never) as dead,
        world.reader(),
    ):
        await submit(gateway, opening("a"), opening("b"), transfer("t1"))
        in_flight = asyncio.create_task(timed(gateway.query_partition(0, query)))
        await dead.taken.wait()
        dead.connection.cut()
        elapsed_s, response = await in_flight
    assert not isinstance(response, NotFound)
    assert elapsed_s == pytest.approx(RETRY_S, abs=0.01)


async def test_after_a_reader_dies_all_its_queries_are_served_within_a_second(
    world: World,
) -> None:
    async with (
        world.gateway() as gateway,
        scripted_reader(world, never) as dead,
        scripted_reader(world, after(0)),
    ):
        reads = [asyncio.create_task(timed(gateway.query(AccountQuery("a")))) for _ in range(1_000)]
        await asyncio.sleep(0.01)  # half of them are with each reader
        dead.connection.cut()
        waits_s = sorted(elapsed_s for elapsed_s, _ in await asyncio.gather(*reads))
    assert waits_s == pytest.approx([0] * 500 + [RETRY_S] * 500, abs=0.01)


@pytest.mark.parametrize(("queries", "more"), [(100, 200), (1_000, 1_000)])
async def test_queries_are_not_hedged_when_many_are_in_flight(
    world: World, queries: int, more: int
) -> None:
    response = after(RETRY_S + 0.1)
    async with (
        world.gateway() as gateway,
        scripted_reader(world, response) as one,
        scripted_reader(world, response) as other,
    ):
        await asyncio.gather(*(gateway.query(AccountQuery("a")) for _ in range(queries)))
    assert one.count + other.count == queries + more


async def test_a_reader_that_cannot_serve_a_query_leaves_it_to_another(world: World) -> None:
    async with (
        world.gateway() as gateway,
        scripted_reader(world, not_able),
        scripted_reader(world, after(0.1)),
    ):
        elapsed_s, response = await timed(gateway.query(AccountQuery("a")))
    assert isinstance(response, AccountResponse)
    assert elapsed_s == pytest.approx(RETRY_S + 0.1)


async def test_an_overloaded_reader_rejects_queries_immediately(world: World) -> None:
    async def too_busy() -> bytes:
        return encode_response(Overloaded())

    async with world.gateway() as gateway, scripted_reader(world, too_busy) as busy:
        with pytest.raises(Problem, match="Too many statements and past balances"):
            await gateway.query(EntriesQuery("a", limit=1))
        assert busy.count == 1


async def test_a_query_over_the_limit_is_rejected_until_another_ends(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("proxy.gateway.readers.QUERIES_MAX", 2)
    async with world.gateway() as gateway, scripted_reader(world, after(0.1)):
        in_flight = [asyncio.create_task(gateway.query(AccountQuery("a"))) for _ in range(2)]
        await turns()
        with pytest.raises(Problem, match="Too many reads"):
            await gateway.query(AccountQuery("a"))
        in_flight[0].cancel()
        await turns()
        await gateway.query(AccountQuery("a"))
        await in_flight[1]


async def test_a_listing_of_all_partitions_has_one_query_in_flight_at_a_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This keeps listings from starving other queries."""
    monkeypatch.setattr("proxy.gateway.readers.QUERIES_MAX", 1)
    world = World(tmp_path, 3)
    async with world.gateway() as gateway, world.reader():
        assert (
            len(await gateway.query_all_partitions(UnfinishedQuery(limit=1), UnfinishedResponse))
            == 3
        )
