"""A reader neither serves nor stores a state to which a frame was applied only in part."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

import pytest

from contracts.accounts import Accounts
from contracts.messages.queries import AccountQuery
from infra.recovery.local_snapshots import collect_positions
from infra.runtime.waits import Progress
from reader.core.snapshot import dump_state
from reader.queries.dispatcher import QueryDispatcher
from reader.queries.journal_cache import JournalCache
from simulation.broker.broker import MemoryServer
from tests.reader.change_listener import Heard
from tests.reader.desk import Desk
from tests.reader.histories import issuer_and_anna, transfer
from tests.reader.running import Journals, Running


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


async def fail_a_frame(
    journals: Journals, monkeypatch: pytest.MonkeyPatch, meanwhile: Callable[[], Awaitable[object]]
) -> None:
    """Make a frame of partition 0 fail halfway, and call `meanwhile` before the partition stops."""
    failed = asyncio.Event()

    def run_out_of_memory(*_arguments: object) -> None:
        failed.set()
        raise MemoryError

    top_up = issuer_and_anna().write([("p1", 1, [transfer("issuer", "anna", 10, "top-up")])])
    monkeypatch.setattr(Accounts, "post_transfer", run_out_of_memory)
    await journals.append([top_up])
    await failed.wait()
    await meanwhile()
    await asyncio.sleep(3)


@pytest.mark.virtual_time
async def test_no_subscriber_is_told_that_a_frame_that_failed_halfway_changed_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    writer = issuer_and_anna()
    journals = Journals(2)
    await journals.append(writer.frames)
    async with Running(journals, tmp_path, 2) as reader:
        heard = Heard(reader)
        await heard.start()
        await heard.listen()
        await heard.reach(writer.tip.sequence)

        await fail_a_frame(journals, monkeypatch, meanwhile=heard.listen)

        assert (await reader.status()).quarantined == [0]
        assert heard.frames[-1].tip_sequence == writer.tip.sequence


@pytest.mark.virtual_time
async def test_a_snapshot_request_after_a_frame_failed_halfway_stops_no_other_partition(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    journals = Journals(2)
    await journals.append(issuer_and_anna().frames)
    async with Running(journals, tmp_path, 2) as reader:

        async def request_snapshot() -> None:
            await collect_positions(reader.client, "reader", 0, 99)

        await fail_a_frame(journals, monkeypatch, meanwhile=request_snapshot)

        status = await reader.status()
        assert status.quarantined == [0]
        assert [each.partition for each in status.partitions] == [1]
