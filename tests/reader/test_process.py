"""The reader as a separate process against a real nats-server: startup, shutdown and crashes."""

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final

import pytest

from contracts.messages.queries import (
    AccountQuery,
    EntriesQuery,
    Query,
)
from contracts.subjects import journal_subject, query_subject
from infra.broker.nats.broker import NatsBroker
from infra.storage.partition_store import history_folder
from tests.reader.desk import stored_rows
from tests.reader.histories import ACCOUNT_IDS, busy_writer
from tests.reader.journal_writer import Writer
from tests.reader.query_client import response_to
from tests.support.connections import connected
from tests.support.single_server import single_server

pytestmark = [pytest.mark.server, pytest.mark.slow]

DEADLINE_S: Final = 60.0
"""Only reached if a test hangs."""
STOP_S: Final = 60.0
PARTITIONS: Final = 2


class ReaderHost:
    """A nats-server with journals, and the means to run readers on it."""

    def __init__(self, url: str, folder: Path, broker: NatsBroker) -> None:
        self.broker = broker
        self._readers: list[asyncio.subprocess.Process] = []
        self.data_dir = folder / "data"
        self._environment = {
            **os.environ,
            "EWALLET_NATS_URL": url,
            "EWALLET_PARTITIONS": str(PARTITIONS),
            "EWALLET_DATA_DIR": str(self.data_dir),
            "EWALLET_SNAPSHOT_EVENTS": "40",
        }

    async def append(self, frames: Sequence[bytes]) -> None:
        for data in frames:
            await self.broker.publish(journal_subject(0), data)
        await self.broker.last_sequence("EVT_0")

    async def start(
        self, *, python: Sequence[str] = (), **environment: str
    ) -> asyncio.subprocess.Process:
        reader = await asyncio.create_subprocess_exec(
            sys.executable,
            *python,
            "-m",
            "reader",
            env={**self._environment, **environment},
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        self._readers.append(reader)
        return reader

    async def end(self) -> None:
        """Stop the readers that a failed test left running."""
        for reader in self._readers:
            if reader.returncode is None:
                reader.kill()
                await reader.communicate()

    async def check(self, writer: Writer) -> None:
        """Query every account and every entry."""
        tip = writer.tip.sequence
        for account_id in ACCOUNT_IDS:
            response = await self._ask(AccountQuery(account_id, min_sequence=tip))
            assert response == writer.books.account(account_id, tip, tip=tip)
            page = await self._ask(EntriesQuery(account_id, 500))
            assert page == writer.books.entries(account_id, 500, None, tip=tip)

    async def _ask(self, query: Query) -> object:
        return await response_to(self.broker, query_subject(0), query, DEADLINE_S)


@pytest.fixture
async def wallet(tmp_path: Path) -> AsyncIterator[ReaderHost]:
    async with wallet_without_journals(tmp_path) as wallet:
        await wallet.broker.ensure_streams(PARTITIONS)
        yield wallet


@asynccontextmanager
async def wallet_without_journals(folder: Path) -> AsyncIterator[ReaderHost]:
    with single_server(folder / "nats") as server:
        async with connected(server.url, "proxy") as broker:
            wallet = ReaderHost(server.url, folder, broker)
            try:
                yield wallet
            finally:
                await wallet.end()


async def test_a_reader_signals_readiness_and_stops_cleanly(wallet: ReaderHost) -> None:
    writer = busy_writer(200)
    await wallet.append(writer.frames)
    reader = await wallet.start()
    await _ready(reader)
    await wallet.check(writer)
    assert await _stopped(reader, signal.SIGTERM) == 0
    assert reader.stdout is not None
    assert await reader.stdout.read() == b""


async def test_a_reader_that_is_killed_comes_back_with_everything(wallet: ReaderHost) -> None:
    """It is killed five times, right after a group of frames. Its files match another reader's."""
    writer = busy_writer(350)
    for first in range(0, len(writer.frames), 11):
        reader = await wallet.start()
        await _ready(reader)
        await wallet.append(writer.frames[first : first + 11])
        assert await _stopped(reader, signal.SIGKILL) == -signal.SIGKILL
    other = wallet.data_dir.with_name("other")
    for folder in (wallet.data_dir, other):
        reader = await wallet.start(EWALLET_DATA_DIR=str(folder))
        await _ready(reader)
        await wallet.check(writer)
        assert await _stopped(reader, signal.SIGINT) == 0
    killed, whole = (
        stored_rows(history_folder(folder, 0, "reader")) for folder in (wallet.data_dir, other)
    )
    count = min(len(killed), len(whole))
    assert count
    assert killed[:count] == whole[:count]


async def test_a_reader_waits_for_its_journals(tmp_path: Path) -> None:
    """The writer creates them, and may start later."""
    async with wallet_without_journals(tmp_path) as wallet, asyncio.timeout(DEADLINE_S):
        reader = await wallet.start()
        assert reader.stderr is not None
        while b"waiting for the journal" not in (line := await reader.stderr.readline()):
            assert line, "it ended"
        await wallet.broker.ensure_streams(PARTITIONS)
        await _ready(reader)
        assert await _stopped(reader, signal.SIGTERM) == 0


async def test_a_fatal_error_is_reported_in_one_sentence(wallet: ReaderHost) -> None:
    await _rejects(await wallet.start(EWALLET_PARTITIONS="zero"), "EWALLET_PARTITIONS")
    await _rejects(await wallet.start(python=["-O"]), "python -O")
    running = await wallet.start()
    await _ready(running)
    await _rejects(await wallet.start(), "its own EWALLET_DATA_DIR")
    assert await _stopped(running, signal.SIGTERM) == 0


async def test_a_reader_without_a_broker_can_be_stopped(wallet: ReaderHost) -> None:
    """Whether it waits for one or ends by itself, it is never stuck."""
    reader = await wallet.start(EWALLET_NATS_URL="nats://127.0.0.1:1")
    assert reader.stderr is not None
    assert await asyncio.wait_for(reader.stderr.readline(), DEADLINE_S)
    assert await _stopped(reader, signal.SIGTERM) in (0, 1)


async def _ready(reader: asyncio.subprocess.Process) -> None:
    assert reader.stdout is not None
    assert await asyncio.wait_for(reader.stdout.readline(), DEADLINE_S) == b"ready\n"


async def _stopped(reader: asyncio.subprocess.Process, signal_number: int) -> int:
    with suppress(ProcessLookupError):
        reader.send_signal(signal_number)
    return await asyncio.wait_for(reader.wait(), STOP_S)


async def _rejects(reader: asyncio.subprocess.Process, words: str) -> None:
    _, log = await asyncio.wait_for(reader.communicate(), DEADLINE_S)
    last = log.decode().splitlines()[-1]
    assert (reader.returncode, words in last) == (os.EX_CONFIG, True), log.decode()
