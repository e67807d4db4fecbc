"""Runs a complete reader against the journals of an in-memory broker."""

import asyncio
import functools
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Self

from contracts.messages.frames import RESULT_FRAME
from contracts.messages.queries import (
    AccountQuery,
    Missing,
    NotFound,
    Query,
    Response,
)
from contracts.messages.results import BatchResult, Result
from contracts.messages.status import ReaderStatus, decode_status
from contracts.subjects import (
    journal_stream,
    journal_subject,
    query_all_subject,
    query_subject,
    result_subject,
    status_subject,
)
from infra.runtime.settings import JournalSettings
from reader.bootstrap import serve_on
from simulation.broker.broker import MemoryServer
from tests.reader.books import START_MS
from tests.reader.journal_writer import Writer
from tests.reader.query_client import response_to, sent
from tests.support.aborts import InProcessService


class Journals:
    """A memory server with the journals of some partitions."""

    def __init__(self, partitions: int = 1) -> None:
        self._now_ns = START_MS * 1_000_000
        self.server = MemoryServer(self._tick)
        for partition in range(partitions):
            self.server.add_stream(journal_stream(partition), journal_subject(partition))

    async def append(self, frames: Sequence[bytes], partition: int = 0) -> None:
        broker = self.server.connect()
        for data in frames:
            await broker.publish(journal_subject(partition), data)
        await broker.close()

    def _tick(self) -> int:
        self._now_ns += 1
        return self._now_ns


class Running:
    """A complete reader on an in-memory server, from readiness to shutdown."""

    def __init__(
        self,
        journals: Journals,
        folder: Path,
        partitions: int = 1,
        *,
        snapshot_events: int = 60,
        is_alone: bool = False,
        is_gated: bool = False,
        may_abort: bool = False,
    ) -> None:
        """Unless the reader `may_abort`, the error of an abort fails the test."""
        self._may_abort = may_abort
        self._options = {"is_alone": is_alone, "is_gated": is_gated}
        self.settings = JournalSettings(
            nats_url="memory",
            partition_count=partitions,
            data_dir=folder,
            snapshot_events=snapshot_events,
        )
        self.connection = journals.server.connect()
        self._service = InProcessService(self.connection, folder)
        self.client = journals.server.connect()
        self.pushed: dict[str, list[Result]] = {}
        self.pushed_batches: list[BatchResult] = []
        self._was_pushed = asyncio.Event()
        self._stop = asyncio.Event()
        self._threads = ThreadPoolExecutor()
        self._task: asyncio.Task[None] | None = None

    async def __aenter__(self) -> Self:
        for proxy_id in ("p1", "p2"):
            await self.client.subscribe(
                result_subject(proxy_id), functools.partial(self._note_pushed, proxy_id)
            )
        asyncio.get_running_loop().set_default_executor(self._threads)
        ready = asyncio.Event()
        self._task = self._service.start(
            serve_on(self.connection, self.settings, self._stop, ready.set, **self._options)
        )
        readiness = asyncio.create_task(ready.wait())
        await asyncio.wait({self._task, readiness}, return_when=asyncio.FIRST_COMPLETED)
        if not readiness.done():
            readiness.cancel()
            await self.ended()
        return self

    @property
    def abort_error(self) -> Exception | None:
        """The unexpected error that has ended the reader, if any."""
        return self._service.abort_error

    def stop(self) -> None:
        """Stop cleanly. Otherwise the context ends like a crash, without a last snapshot."""
        self._stop.set()

    async def __aexit__(self, *_: object) -> None:
        assert self._task is not None
        if not self._stop.is_set():
            self._task.cancel()
        await asyncio.wait([self._task])
        if not self._task.cancelled():
            await self.ended()
        self._threads.shutdown()  # as at the end of the process
        self._service.reset_files()
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor())
        await self.client.close()
        await self.connection.close()
        self._check_abort()

    def _check_abort(self) -> None:
        if self.abort_error is not None and not self._may_abort:
            raise self.abort_error

    async def ended(self) -> None:
        """Return when the reader has stopped by itself. Raise its error."""
        assert self._task is not None
        await asyncio.wait([self._task])
        self._check_abort()
        if self.abort_error is None:
            self._task.result()

    async def query(self, query: Query, partition: int = 0, *, timeout_s: float = 60.0) -> Response:
        return await response_to(self.client, query_subject(partition), query, timeout_s)

    async def query_all(self, query: Query, partition: int = 0) -> list[Response]:
        """Query all readers, and return the responses that arrive promptly."""
        found = []
        async with sent(self.client, query_all_subject(partition), [query]) as responses:
            with suppress(TimeoutError):
                async with asyncio.timeout(0.5):
                    while True:
                        found.append((await responses.get())[1])
        return found

    async def reach(self, sequence: int, partition: int = 0) -> None:
        """Return when the reader has reached a sequence."""
        response = await self.query(AccountQuery("nobody", min_sequence=sequence), partition)
        assert response == NotFound(partition, sequence, Missing.ACCOUNT)

    async def status(self) -> ReaderStatus:
        status = decode_status(
            await self.client.request(status_subject("reader"), b"", timeout_s=10.0)
        )
        assert isinstance(status, ReaderStatus)
        return status

    async def stores(self, sequence: int) -> None:
        """Wait until the events up to a sequence are flushed."""
        async with asyncio.timeout(60):
            while (await self.status()).partitions[0].stored_sequence < sequence:
                pass

    async def pushes(
        self, wanted: Mapping[str, Sequence[Result]], batches: Sequence[BatchResult] = ()
    ) -> None:
        """Wait for the expected number of results, and compare them."""
        async with asyncio.timeout(60):
            while _count(self.pushed) < _count(wanted) or len(self.pushed_batches) < len(batches):
                self._was_pushed.clear()
                await self._was_pushed.wait()
        assert self.pushed == wanted
        assert self.pushed_batches == [*batches]

    def _note_pushed(self, proxy_id: str, data: bytes) -> None:
        frame = RESULT_FRAME.decode(data)
        self.pushed.setdefault(proxy_id, []).extend(frame.results)
        self.pushed_batches += frame.batches
        self._was_pushed.set()


def _count(results: Mapping[str, Sequence[Result]]) -> int:
    return sum(map(len, results.values()))


def expected_results(writer: Writer) -> dict[str, list[Result]]:
    """Return the results of a writer's frames, by proxy."""
    everything: dict[str, list[Result]] = {}
    for by_proxy in writer.expected:
        for proxy_id, results in by_proxy.items():
            everything.setdefault(proxy_id, []).extend(results)
    return everything
