"""A reader accepts every cursor that it issued, and none from a different history."""

import asyncio
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from contracts.messages.changes import Change
from contracts.messages.queries import (
    ChangesQuery,
    ChangesResponse,
    EntriesQuery,
    Gap,
    Missing,
    NotFound,
    Rank,
    TransfersQuery,
    TransfersResponse,
)
from infra.runtime.waits import Progress
from reader.core.projection import COLUMNS_MIN
from reader.queries.dispatcher import QueryDispatcher
from reader.queries.journal_cache import JournalCache
from simulation.broker.broker import MemoryServer
from tests.reader.desk import Desk
from tests.reader.histories import issuer_and_anna, transfer, written, written_frames
from tests.reader.journal_writer import Writer
from tests.reader.query_client import served
from tests.reader.running import Journals, Running
from tests.support.strategies import examples


async def is_replaced(
    dispatcher: QueryDispatcher, account_id: str, sequence: int, at_ms: int
) -> bool:
    """Return whether a cursor is rejected. Statements, listings and live balances must agree."""
    entries = await served(dispatcher, EntriesQuery(account_id, 1, sequence, before_ms=at_ms))
    transfers = await served(dispatcher, TransfersQuery(1, Rank(at_ms, 0, sequence)))
    live = await served(dispatcher, ChangesQuery([Gap(account_id, sequence, None, at_ms)], 1))
    assert isinstance(live, ChangesResponse)
    assert live.accounts[0] is not None
    for page in (entries, transfers):
        is_rejected = isinstance(page, NotFound) and page.missing is Missing.HISTORY
        assert is_rejected == live.accounts[0].is_replaced
    return live.accounts[0].is_replaced


async def check_cursors(writer: Writer, stored_frames: int, folder: Path) -> None:
    desk, changes = Desk(folder), list[Change]()
    for number, frame in enumerate(writer.frames, 1):
        desk.take(frame, changes)
        if number == stored_frames:
            desk.store_pending()

    async def catch_up() -> None:
        """The desk has the whole journal."""

    dispatcher = QueryDispatcher(
        0,
        desk.projection,
        Progress(writer.tip.sequence),
        catch_up,
        history=desk.history,
        on_damage=lambda _: None,
        journal=JournalCache(MemoryServer(lambda: 0).connect()),
    )
    for change in changes[:: 1 + len(changes) // 20]:
        cursor = change.account_id, change.sequence
        assert not await is_replaced(dispatcher, *cursor, change.at_ms)
        assert await is_replaced(dispatcher, *cursor, change.at_ms - 1)
    page = await served(dispatcher, TransfersQuery(20))
    assert isinstance(page, TransfersResponse)
    for each in page.transfers:
        assert isinstance(await served(dispatcher, TransfersQuery(1, each.rank)), TransfersResponse)
    for sequence, fact in list(enumerate(writer.facts, 1))[-20:]:  # as in a `state` message
        query = TransfersQuery(1, Rank(fact.at_ms, 0, sequence))
        assert isinstance(await served(dispatcher, query), TransfersResponse)


@examples(40)
@given(written_frames, st.integers(0, 6))
def test_a_cursor_is_valid_only_with_the_time_of_its_event(frames: Any, stored_frames: int) -> None:
    with TemporaryDirectory() as folder:
        asyncio.run(check_cursors(written(frames), stored_frames, Path(folder)))


async def test_cursors_within_a_long_batch_are_valid(tmp_path: Path) -> None:
    writer = issuer_and_anna()
    batch = [transfer("issuer", "anna", 1, f"t{number}") for number in range(COLUMNS_MIN)]
    writer.write_batch("p1", 1, batch)
    for stored_frames in (0, len(writer.frames)):
        await check_cursors(writer, stored_frames, tmp_path / str(stored_frames))


async def test_a_cursor_beyond_the_tip_is_awaited_unless_the_journal_is_past_its_time(
    tmp_path: Path,
) -> None:
    journals, writer = Journals(), issuer_and_anna()
    await journals.append(writer.frames)
    before, earlier_ms = writer.tip.sequence, writer.tip.at_ms - 1
    frame = writer.write([("p1", 1, [transfer("issuer", "anna", 7, name) for name in "xy"])])
    tip = writer.tip
    async with Running(journals, tmp_path) as reader:
        lost = await reader.query(EntriesQuery("anna", 10, tip.sequence, before_ms=earlier_ms))
        assert lost == NotFound(0, before, Missing.HISTORY)
        query = EntriesQuery("anna", 10, tip.sequence, before_ms=tip.at_ms)
        waiting = asyncio.create_task(reader.query(query))
        await reader.query(EntriesQuery("anna", 10))
        await journals.append([frame])
        assert await waiting == writer.books.entries("anna", 10, tip.sequence, tip=tip.sequence)
