"""A reader neither serves nor stores a state to which a frame was applied only in part."""

from pathlib import Path

import pytest

from contracts.accounts import Accounts
from contracts.messages.queries import AccountQuery
from infra.runtime.waits import Progress
from reader.core.snapshot import dump_state
from reader.queries.dispatcher import QueryDispatcher
from reader.queries.journal_cache import JournalCache
from simulation.broker.broker import MemoryServer
from tests.reader.desk import Desk
from tests.reader.histories import issuer_and_anna, transfer


@pytest.fixture
def desk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Desk:
    """A reader's state after it has run out of memory within a frame."""

    def run_out_of_memory(*_arguments: object) -> None:
        raise MemoryError

    desk = Desk(tmp_path)
    writer = issuer_and_anna()
    for frame in writer.frames:
        desk.take(frame)
    top_up = writer.write([("p1", 1, [transfer("issuer", "anna", 10, "top-up")])])
    monkeypatch.setattr(Accounts, "post_transfer", run_out_of_memory)
    with pytest.raises(MemoryError):
        desk.take(top_up)
    return desk


def test_no_snapshot_follows_a_frame_that_failed_halfway(desk: Desk) -> None:
    with pytest.raises(AssertionError, match="only in part"):
        dump_state(desk.projection)


async def test_no_balance_is_served_after_a_frame_that_failed_halfway(desk: Desk) -> None:
    async def catch_up() -> None:
        """A stale read doesn't wait."""

    dispatcher = QueryDispatcher(
        0,
        desk.projection,
        Progress(0),
        catch_up,
        history=desk.history,
        on_damage=lambda _: None,
        journal=JournalCache(MemoryServer(lambda: 0).connect()),
    )
    with pytest.raises(AssertionError, match="only in part"):
        dispatcher.respond(AccountQuery("anna", consistency="stale"))
