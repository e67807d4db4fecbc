"""The gateway asks readers, which may be slow, silent or dead."""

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


class Asked:
    """A reader that answers the first partition's questions as a test wants it to."""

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
async def asked_reader(world: World, response: Responder) -> AsyncIterator[Asked]:
    """The broker in memory asks its subscribers in the order in which they subscribed."""
    asked = Asked(world.server.connect(), response)
    await asked.connection.serve(query_subject(0), asked.respond, queue=READER_QUEUE)
    await asked.connection.serve(query_all_subject(0), asked.respond)
    yield asked
    await asked.connection.close()


async def never() -> bytes:
    return await asyncio.Future[bytes]()


async def not_able() -> None:
    return None


def after(seconds: float) -> Responder:
    async def answered() -> bytes:
        await asyncio.sleep(seconds)
        return FOUND

    return answered


async def timed(asking: Awaitable[Response]) -> tuple[float, Response]:
    """Return the virtual seconds that the answer takes, and the answer."""
    loop = asyncio.get_running_loop()
    begin_s = loop.time()
    response = await asking
    return loop.time() - begin_s, response


async def test_a_question_waits_for_a_reader_that_is_started_again(world: World) -> None:
    async with world.gateway() as gateway, world.writer():
        asked = asyncio.create_task(gateway.ask(AccountQuery("a")))
        await turns()
        async with world.reader():
            await submit(gateway, opening("a"))
            response = await asked
            assert isinstance(response, NotFound | AccountResponse)
            assert isinstance(await gateway.ask(AccountQuery("a")), AccountResponse)


async def test_a_question_that_no_reader_answers_ends(world: World) -> None:
    async with world.gateway() as gateway:
        with pytest.raises(Problem):
            await gateway.ask(AccountQuery("a"))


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
async def test_another_reader_soon_answers_what_a_dead_one_was_asked(
    world: World, query: Query
) -> None:
    async with (
        world.gateway() as gateway,
        world.writer(),
        asked_reader(world, never) as dead,
        world.reader(),
    ):
        await submit(gateway, opening("a"), opening("b"), transfer("t1"))
        asked = asyncio.create_task(timed(gateway.ask_partition(0, query)))
        await dead.taken.wait()
        dead.connection.cut()
        elapsed_s, response = await asked
    assert not isinstance(response, NotFound)
    assert elapsed_s == pytest.approx(RETRY_S, abs=0.01)


async def test_after_a_readers_death_all_its_queries_are_answered_within_a_second(
    world: World,
) -> None:
    async with (
        world.gateway() as gateway,
        asked_reader(world, never) as dead,
        asked_reader(world, after(0)),
    ):
        reads = [asyncio.create_task(timed(gateway.ask(AccountQuery("a")))) for _ in range(1_000)]
        await asyncio.sleep(0.01)  # half of them are with each reader
        dead.connection.cut()
        waits_s = sorted(elapsed_s for elapsed_s, _ in await asyncio.gather(*reads))
    assert waits_s == pytest.approx([0] * 500 + [RETRY_S] * 500, abs=0.01)


@pytest.mark.parametrize(("queries", "more"), [(100, 200), (1_000, 1_000)])
async def test_slow_readers_are_not_all_asked_again_if_much_is_open(
    world: World, queries: int, more: int
) -> None:
    response = after(RETRY_S + 0.1)
    async with (
        world.gateway() as gateway,
        asked_reader(world, response) as one,
        asked_reader(world, response) as other,
    ):
        await asyncio.gather(*(gateway.ask(AccountQuery("a")) for _ in range(queries)))
    assert one.count + other.count == queries + more


async def test_a_reader_that_can_not_look_leaves_the_answer_to_another(world: World) -> None:
    async with (
        world.gateway() as gateway,
        asked_reader(world, not_able),
        asked_reader(world, after(0.1)),
    ):
        elapsed_s, response = await timed(gateway.ask(AccountQuery("a")))
    assert isinstance(response, AccountResponse)
    assert elapsed_s == pytest.approx(RETRY_S + 0.1)


async def test_a_reader_with_too_much_to_do_refuses_at_once(world: World) -> None:
    async def too_busy() -> bytes:
        return encode_response(Overloaded())

    async with world.gateway() as gateway, asked_reader(world, too_busy) as busy:
        with pytest.raises(Problem, match="Too many statements and past balances"):
            await gateway.ask(EntriesQuery("a", limit=1))
        assert busy.count == 1


async def test_a_question_too_many_is_refused_until_another_is_answered_or_dropped(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("proxy.gateway.readers.QUERIES_MAX", 2)
    async with world.gateway() as gateway, asked_reader(world, after(0.1)):
        asked = [asyncio.create_task(gateway.ask(AccountQuery("a"))) for _ in range(2)]
        await turns()
        with pytest.raises(Problem, match="Too many reads"):
            await gateway.ask(AccountQuery("a"))
        asked[0].cancel()
        await turns()
        await gateway.ask(AccountQuery("a"))
        await asked[1]


async def test_a_list_of_all_partitions_has_one_question_open_at_a_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """So lists can't take the room of other questions."""
    monkeypatch.setattr("proxy.gateway.readers.QUERIES_MAX", 1)
    world = World(tmp_path, 3)
    async with world.gateway() as gateway, world.reader():
        assert len(await gateway.ask_everywhere(UnfinishedQuery(limit=1), UnfinishedResponse)) == 3
