"""Whatever arrives just as a reader's partition fails, nobody sees the frame that failed.

A half-applied frame and a full disk abort the reader. A damaged journal quarantines the partition.
Either takes several iterations of the event loop to happen, so each test tries every one of them.
"""

import asyncio
import errno
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from enum import StrEnum
from pathlib import Path
from typing import Final

import pytest

from contracts.accounts import Accounts
from contracts.messages.feed import FeedPosition, FeedQuery, FeedResponse
from contracts.messages.queries import AccountQuery, AccountResponse
from contracts.subjects import query_subject, snapshot_subject
from infra.recovery.local_snapshots import collect_positions
from infra.recovery.quarantine import CRASHES_MAX
from infra.storage.partition_store import SNAPSHOT, PartitionStore, history_folder
from reader.queries import scheduler
from reader.queries.dispatcher import QueryDispatcher
from reader.service.flusher import opened
from tests.reader.change_listener import Heard
from tests.reader.histories import issuer_and_anna, transfer
from tests.reader.query_client import sent
from tests.reader.running import Journals, Running
from tests.support.failing_calls import ALWAYS, failing

pytestmark = pytest.mark.virtual_time

INTACT_SEQUENCE: Final = issuer_and_anna().tip.sequence
"""The last event before the frame that fails."""
SETTLE_S: Final = 5


class Fault(StrEnum):
    HALF_APPLIED_FRAME = "half-applied frame"
    FULL_DISK = "full disk"
    DAMAGED_JOURNAL = "damaged journal"


every_fault = pytest.mark.parametrize("fault", Fault)
every_iteration = pytest.mark.parametrize("iterations", range(16))


def raise_(error: Exception) -> object:
    """Return a replacement for any function, which raises `error`."""

    def fail(*_arguments: object) -> None:
        raise error

    return fail


def top_up() -> bytes:
    return issuer_and_anna().write([("p1", 1, [transfer("issuer", "anna", 10, "top-up")])])


class Wallet:
    """A reader of two partitions, of which the first can be made to fail."""

    def __init__(self, journals: Journals, reader: Running, fault: Fault) -> None:
        self.reader = reader
        self._journals = journals
        self._fault = fault

    async def fail(self) -> None:
        """Append frames that the first partition will fail to process."""
        frames = [top_up()]
        if self._fault is Fault.DAMAGED_JOURNAL:
            writer = issuer_and_anna()
            writer.write([("p1", 1, [transfer("issuer", "anna", 10, "lost")])])
            payments = [transfer("issuer", "anna", 1, f"t{number}") for number in range(17)]
            frames = [writer.write([("p1", 2, [payment])]) for payment in payments]
        await self._journals.append(frames)

    async def check_outcome(self) -> None:
        """Check that known damage has stopped only its partition, and other errors the reader."""
        await asyncio.sleep(SETTLE_S)
        if self._fault is Fault.DAMAGED_JOURNAL:
            status = await self.reader.status()
            assert status.quarantined == [0]
            assert [each.partition for each in status.partitions] == [1]
        else:
            assert isinstance(self.reader.abort_error, MemoryError | OSError)


@asynccontextmanager
async def running(folder: Path, fault: Fault) -> AsyncIterator[Wallet]:
    journals = Journals(2)
    await journals.append(issuer_and_anna().frames)
    may_abort = fault is not Fault.DAMAGED_JOURNAL
    async with Running(journals, folder, 2, may_abort=may_abort) as reader:
        with pytest.MonkeyPatch.context() as patch:
            if fault is Fault.HALF_APPLIED_FRAME:
                patch.setattr(Accounts, "post_transfer", raise_(MemoryError()))
            elif fault is Fault.FULL_DISK:
                patch.setattr(os, "pwrite", raise_(OSError(errno.ENOSPC, "No space left")))
            yield Wallet(journals, reader, fault)


async def iterate(count: int) -> None:
    for _ in range(count):
        await asyncio.sleep(0)


@every_fault
@every_iteration
async def test_no_subscriber_is_told_that_a_failed_frame_changed_nothing(
    tmp_path: Path, fault: Fault, iterations: int
) -> None:
    async with running(tmp_path, fault) as wallet:
        heard = Heard(wallet.reader)
        await heard.start()
        await heard.listen()
        await heard.reach(INTACT_SEQUENCE)

        await wallet.fail()
        await iterate(iterations)
        await heard.listen()

        await wallet.check_outcome()
        assert heard.frames[-1].tip_sequence == INTACT_SEQUENCE


@every_fault
@every_iteration
async def test_a_snapshot_request_neither_stores_a_failed_frame_nor_adds_a_failure(
    tmp_path: Path, fault: Fault, iterations: int
) -> None:
    async with running(tmp_path, fault) as wallet:
        await wallet.fail()
        await iterate(iterations)
        await collect_positions(wallet.reader.client, "reader", 0, wanted=99)

        await wallet.check_outcome()
    assert stored_sequence(tmp_path) <= INTACT_SEQUENCE


@every_fault
@every_iteration
async def test_a_waiting_feed_query_returns_no_event_of_a_failed_frame(
    tmp_path: Path, fault: Fault, iterations: int
) -> None:
    queries = [FeedQuery(FeedPosition(), limit=100)] * 2  # the second waits for the first
    async with (
        running(tmp_path, fault) as wallet,
        sent(wallet.reader.client, query_subject(0), queries) as responses,
    ):
        await iterate(iterations)
        await wallet.fail()

        await wallet.check_outcome()
        while not responses.empty():
            _, page = responses.get_nowait()
            if isinstance(page, FeedResponse):
                assert page.records[-1].sequence <= INTACT_SEQUENCE


@every_fault
@every_iteration
async def test_a_reader_that_is_told_to_stop_as_a_partition_fails_exits_and_stores_no_failed_frame(
    tmp_path: Path, fault: Fault, iterations: int
) -> None:
    async with running(tmp_path, fault) as wallet:
        await wallet.fail()
        await iterate(iterations)
        wallet.reader.stop()

        async with asyncio.timeout(SETTLE_S):
            await wallet.reader.ended()
    assert stored_sequence(tmp_path) <= INTACT_SEQUENCE


def stored_sequence(folder: Path) -> int:
    _, state = opened(history_folder(folder, 0, "reader"), 0)
    return state.cursor.tip.sequence


async def test_a_restart_after_a_half_applied_frame_applies_it_once(tmp_path: Path) -> None:
    journals = Journals(2)
    await journals.append(issuer_and_anna().frames)
    async with Running(journals, tmp_path, 2, may_abort=True) as reader:
        before = await reader.query(AccountQuery("anna"))
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(Accounts, "post_transfer", raise_(MemoryError()))
            await journals.append([top_up()])
            await reader.ended()
    async with Running(journals, tmp_path, 2) as reader:
        after = await reader.query(AccountQuery("anna"))
    assert isinstance(before, AccountResponse)
    assert isinstance(after, AccountResponse)
    assert after.posted_minor == before.posted_minor + 10


async def test_a_frame_that_always_triggers_a_bug_stops_only_its_partition_until_a_restart(
    tmp_path: Path,
) -> None:
    journals = Journals(2)
    await journals.append([*issuer_and_anna().frames, top_up()])
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Accounts, "post_transfer", raise_(KeyError("anna")))
        for _ in range(CRASHES_MAX):
            async with Running(journals, tmp_path, 2, may_abort=True) as reader:
                assert isinstance(reader.abort_error, KeyError)
        async with Running(journals, tmp_path, 2) as reader:
            status = await reader.status()
            assert status.quarantined == [0]
            assert [each.partition for each in status.partitions] == [1]
            reader.stop()

    async with Running(journals, tmp_path, 2) as reader:
        await reader.reach(INTACT_SEQUENCE + 1)


async def test_a_bug_in_a_snapshot_that_another_process_asks_for_stops_only_its_partition(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    journals = Journals(2)
    await journals.append(issuer_and_anna().frames)
    monkeypatch.setattr(PartitionStore, "store", raise_(KeyError("anna")))
    for _ in range(CRASHES_MAX):
        async with Running(journals, tmp_path, 2, may_abort=True) as reader:
            await collect_positions(reader.client, "reader", 0, wanted=99)
            await reader.ended()
            assert isinstance(reader.abort_error, KeyError)
    async with Running(journals, tmp_path, 2) as reader:
        assert (await reader.status()).quarantined == [0]


async def test_a_malformed_request_for_a_snapshot_costs_only_itself(tmp_path: Path) -> None:
    deeply_nested = b"\x81\xa1a" * 100_000
    async with Running(Journals(), tmp_path) as reader:
        await reader.client.publish(snapshot_subject("reader"), deeply_nested)
        assert await collect_positions(reader.client, "reader", 0, wanted=0)


@pytest.mark.slow
async def test_a_snapshot_that_can_be_neither_read_nor_deleted_is_not_taken_for_a_bug(
    tmp_path: Path,
) -> None:
    journals = Journals(2)
    await journals.append(issuer_and_anna().frames)
    async with Running(journals, tmp_path, 2) as reader:
        reader.stop()
    snapshot = history_folder(tmp_path, 0, "reader") / SNAPSHOT
    for _ in range(CRASHES_MAX):
        with failing("pread", snapshot, times=ALWAYS), failing("unlink", snapshot, times=ALWAYS):
            async with Running(journals, tmp_path, 2, may_abort=True) as reader:
                assert reader.abort_error is not None
    async with Running(journals, tmp_path, 2) as reader:
        assert (await reader.status()).quarantined == []


@pytest.mark.parametrize(
    ("owner", "step"),
    [
        (QueryDispatcher, "needs_journal_end"),
        (QueryDispatcher, "reach_journal_end"),
        (QueryDispatcher, "is_behind"),
        (QueryDispatcher, "rows_on_loop"),
        (QueryDispatcher, "respond"),
        (scheduler, "encode_response"),
    ],
)
async def test_a_bug_in_a_query_costs_only_that_query(
    tmp_path: Path, owner: object, step: str, caplog: pytest.LogCaptureFixture
) -> None:
    journals = Journals()
    await journals.append(issuer_and_anna().frames)
    async with Running(journals, tmp_path) as reader:
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(owner, step, raise_(KeyError("anna")))
            assert await reader.query_all(AccountQuery("anna")) == []
        assert "A query failed because of a bug" in caplog.text
        assert isinstance(await reader.query(AccountQuery("anna")), AccountResponse)
