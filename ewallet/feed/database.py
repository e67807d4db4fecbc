"""A DuckDB file with a copy of all events, for SQL queries.

DuckDB is optional, so only `ewallet sql` imports this module.
"""

import asyncio
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any, Final

import duckdb

from ewallet.feed.consumer import Cursor, HistoryReplacedError, write_lines
from ewallet.feed.tables import EVENTS, LAST_EVENTS, VIEWS
from infra.broker.port import Broker
from infra.runtime.process import FatalError

CHUNK_BYTES: Final = 128 * 1024 * 1024
"""The size of the chunk of lines stored per transaction. A killed catch-up rereads that chunk.

Chunks a quarter of this size cost DuckDB 50% more, because it compresses 122,880 rows together.
"""

MEMORY_MAX: Final = "1GB"
"""Larger queries spill to disk, because the wallet may need the rest of the memory."""

DatabaseError = duckdb.Error
"""Any DuckDB error. Its message is suitable for users."""


async def catch_up(
    path: Path, broker: Broker, partition_count: int, data_dir: Path | None = None
) -> None:
    """Append the events that the database lacks, creating it if needed.

    `data_dir` holds the journals' high-water marks. Raise FatalError if the file is a copy of
    another history, BlockingIOError if it is in use, BrokerError or DatabaseError.
    """
    with _open(path) as database, ThreadPoolExecutor(1) as thread:
        database.execute(EVENTS)
        stored = [Cursor(*row) for row in database.execute(LAST_EVENTS).fetchall()]
        copy = _Copy(database, thread)
        try:
            await write_lines(
                broker, partition_count, stored, copy.write, until_now=True, data_dir=data_dir
            )
            await copy.finish()
        except HistoryReplacedError as error:
            raise FatalError(
                f"{error} Delete {path} to rebuild it, or name another file with --database."
            ) from error
        database.execute(VIEWS)


class _Copy:
    """Buffers lines, and loads each chunk into DuckDB in a thread while the next one fills."""

    def __init__(self, database: duckdb.DuckDBPyConnection, thread: ThreadPoolExecutor) -> None:
        self._database = database
        self._thread = thread
        self._chunk = bytearray()
        self._storing: list[asyncio.Future[None]] = []
        self._lock = asyncio.Lock()

    async def write(self, lines: bytes) -> None:
        """Buffer lines of one partition."""
        self._chunk += lines
        if len(self._chunk) >= CHUNK_BYTES:
            await self._store()

    async def finish(self) -> None:
        """Return when everything is stored."""
        await self._store()
        await asyncio.gather(*self._storing)

    async def _store(self) -> None:
        """Start storing a chunk once the previous one is stored, so a failure leaves no gap."""
        async with self._lock:
            await asyncio.gather(*self._storing)
            chunk, self._chunk = self._chunk, bytearray()
            loop = asyncio.get_running_loop()
            self._storing = [loop.run_in_executor(self._thread, self._insert, chunk)]

    def _insert(self, chunk: bytearray) -> None:
        """Store lines in one transaction."""
        if not chunk:
            return
        table = self._database.table("events")
        columns = dict(zip(table.columns, map(str, table.types), strict=True))
        with TemporaryFile() as file:  # has no name, so a crash leaves no account data behind
            file.write(chunk)
            file.seek(0)
            chunk.clear()
            path = f"/dev/fd/{file.fileno()}"
            lines = self._database.read_json(path, columns=columns, format="newline_delimited")
            lines.insert_into("events")


def run_query(path: Path, query: str) -> Iterator[tuple[Any, ...]]:
    """Run a read-only query, and yield the column names and then the rows. Raise DatabaseError."""
    with _open(path, read_only=True) as database:
        database.execute("SET TimeZone = 'UTC'")
        database.execute(query)
        yield tuple(column[0] for column in database.description or ())
        while rows := database.fetchmany(1_000):
            yield from rows


def _open(path: Path, *, read_only: bool = False) -> duckdb.DuckDBPyConnection:
    try:
        return duckdb.connect(path, read_only=read_only, config={"memory_limit": MEMORY_MAX})
    except duckdb.IOException as error:
        if "lock" not in str(error):
            raise
        raise BlockingIOError(
            f"Another program is using {path}. Try again when it has ended, or give this one a file"
            " of its own with --database."
        ) from error
