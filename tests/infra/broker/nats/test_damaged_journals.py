"""A server that lost messages of a journal is found, though it reports itself healthy."""

import asyncio
from contextlib import ExitStack
from pathlib import Path

import pytest

from contracts.subjects import journal_stream
from infra.broker.nats.monitoring import damaged_journals
from infra.broker.port import Consumer, FatalBrokerError
from tests.support.connections import DEADLINE_S, connected_with_long_timeouts
from tests.support.single_server import single_server
from tests.support.written_journal import FRAMES, write_journal

pytestmark = [pytest.mark.server, pytest.mark.slow]


async def read_on(consumer: Consumer, read: list[int]) -> None:
    async with asyncio.timeout(2 * DEADLINE_S):
        async for messages in consumer:
            read += [message.sequence for message in messages]


async def test_archived_messages_are_not_missing(tmp_path: Path) -> None:
    store, settings = tmp_path / "store", {"deny_purge": False}
    for partition, frames, first in ((0, FRAMES, 3), (1, [], None)):
        await asyncio.to_thread(
            write_journal, store, partition, frames, settings=settings, truncate_to=first
        )
    with single_server(store) as (url, monitor_url):
        async with connected_with_long_timeouts(url):
            assert await asyncio.to_thread(damaged_journals, monitor_url) == []


def test_a_beginning_that_all_peers_have_is_lost_rather_than_archived(tmp_path: Path) -> None:
    with ExitStack() as stack:

        def server(name: str, first: int | None, count: int = len(FRAMES)) -> str:
            store = tmp_path / name
            settings = {"deny_purge": False}
            write_journal(store, 0, FRAMES[:count], settings=settings, truncate_to=first)
            return stack.enter_context(single_server(store))[1]

        short, also_short = server("a", 3), server("b", 3)
        whole, also_whole = server("c", None), server("d", None)
        _, empty = stack.enter_context(single_server(tmp_path / "e"))
        with single_server(tmp_path / "f") as (_, stopped):
            pass
        assert damaged_journals(short, [whole, also_whole]) == [journal_stream(0)]
        assert damaged_journals(whole, [short, also_whole]) == []
        for other in (also_short, server("g", None, len(FRAMES) - 1), empty, stopped):
            assert damaged_journals(short, [whole, other]) == [], "`short` may be the best copy"


@pytest.mark.parametrize("lost", [1, 2])
async def test_nothing_after_lost_messages_is_read_and_the_loss_is_reported(
    tmp_path: Path, lost: int
) -> None:
    store = tmp_path / "store"
    await asyncio.to_thread(
        write_journal, store, 0, FRAMES, settings={"deny_delete": False}, delete=lost
    )
    with single_server(store) as (url, monitor_url):
        async with connected_with_long_timeouts(url) as broker:
            assert await asyncio.to_thread(damaged_journals, monitor_url) == [journal_stream(0)]
            consumer = await broker.consume(journal_stream(0), after=None)
            read: list[int] = []
            with pytest.raises(FatalBrokerError, match=f"EVT_0: messages {lost} to {lost}"):
                await read_on(consumer, read)
            last = await broker.stored_message(journal_stream(0), len(FRAMES))
            with pytest.raises(FatalBrokerError, match="EVT_0: the server lost stored messages"):
                await broker.consume(journal_stream(0), after=last)
        assert read == list(range(1, lost))


async def test_an_intact_journal_reports_no_loss(tmp_path: Path) -> None:
    store = tmp_path / "store"
    await asyncio.to_thread(write_journal, store, 0, FRAMES)
    with single_server(store) as (url, monitor_url):
        async with connected_with_long_timeouts(url):
            assert await asyncio.to_thread(damaged_journals, monitor_url) == []
