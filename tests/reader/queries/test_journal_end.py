"""Queries about unknown accounts make the reader catch up with the journal's end."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from contracts.messages.queries import (
    ChangesQuery,
    ChangesResponse,
    CreditStepsQuery,
    CreditStepsResponse,
    Gap,
    Missing,
    NotFound,
    Query,
    Response,
)
from infra.runtime.waits import Progress
from infra.storage.checked_file import CorruptFileError
from reader.queries.dispatcher import QueryDispatcher
from reader.queries.lookups import Lookups
from tests.reader.desk import Desk

READ = 7
"""The stream sequence up to which this reader has read."""


def _no_damage(damage: CorruptFileError) -> None:
    raise damage


class Leader:
    """The leader of a journal's stream, which responds when the test allows it."""

    def __init__(self) -> None:
        self.end = READ
        self.was_asked = asyncio.Event()
        self.may_say = asyncio.Event()

    async def query(self) -> int:
        end = self.end
        self.was_asked.set()
        await self.may_say.wait()
        return end


class Scene:
    """A reader that has read a part of a journal without accounts."""

    def __init__(self, path: Path) -> None:
        self.leader = Leader()
        self.position = Progress(READ)
        self._desk = Desk(path)
        self._threads = ThreadPoolExecutor(1)
        self._dispatcher = QueryDispatcher(
            0,
            self._desk.projection,
            Progress(0),
            self.position,
            self.leader.query,
            history=self._desk.history,
            lookups=Lookups(self._threads),
            on_damage=_no_damage,
        )

    async def query(self, query: Query | None = None) -> Response:
        return await self._dispatcher.respond(query or ChangesQuery([Gap("nobody", None)], 1))

    def close(self) -> None:
        self._threads.shutdown()


@pytest.fixture
def scene(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Scene]:
    monkeypatch.setattr("reader.queries.dispatcher._JOURNAL_END_S", 60.0)
    scene = Scene(tmp_path)
    yield scene
    scene.close()


async def test_a_query_has_one_timeout_for_all_that_it_waits_for(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The request for the journal's end counts too."""
    monkeypatch.setattr("reader.queries.dispatcher.QUERY_WAIT_S", 0.01)
    async with asyncio.timeout(60):
        assert await scene.query() == denied(is_up_to_date=False)


async def test_a_payment_is_denied_only_at_the_journals_end(scene: Scene) -> None:
    scene.leader.end = READ + 1
    scene.leader.may_say.set()
    request = asyncio.create_task(scene.query(CreditStepsQuery("b", "a", "t1", is_paid=True)))
    await scene.leader.was_asked.wait()
    await asyncio.wait([request], timeout=0.01)
    assert not request.done()
    scene.position.advance(READ + 1)
    assert await request == CreditStepsResponse(0, 0, [])


async def test_without_the_journals_end_no_payment_is_denied(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("reader.queries.dispatcher._JOURNAL_END_S", 0.01)
    request = CreditStepsQuery("b", "a", "t1", is_paid=True)
    assert await scene.query(request) == NotFound(0, 0, Missing.SEQUENCE)


def denied(*, is_up_to_date: bool = True) -> ChangesResponse:
    return ChangesResponse(0, 0, -1, [None], is_up_to_date)
