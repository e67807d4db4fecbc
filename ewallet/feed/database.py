"""A DuckDB file with a copy of all events, which answers questions in SQL.

DuckDB is optional, so only `ewallet sql` loads this module.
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

PIECE_BYTES: Final = 128 * 1024 * 1024
"""Lines that are stored in one transaction. A killed catch-up has to read these again.

Pieces of a quarter cost DuckDB half as much again, because it compresses 122,880 rows together.
"""

MEMORY_MAX: Final = "1GB"
"""Larger questions use the disk, because the wallet may need the rest of the memory."""

DatabaseError = duckdb.Error
"""Any error of DuckDB. Its text is for users."""


async def catch_up(
    path: Path, broker: Broker, partition_count: int, data_dir: Path | None = None
) -> None:
    """Add the events that a file lacks, and make the file if it is missing.

    `data_dir` holds the journals' high-water marks. Raise Unfit if the file is the copy of another
    history, BlockingIOError if it is in use, BrokerError, or DatabaseError.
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
        except HistoryReplacedError as fault:
            raise FatalError(
                f"{fault} Delete {path} to make it again, or name another file with --database."
            ) from fault
        database.execute(VIEWS)


class _Copy:
    """Collects lines, and lets DuckDB read them in a thread while more are collected."""

    def __init__(self, database: duckdb.DuckDBPyConnection, thread: ThreadPoolExecutor) -> None:
        self._database = database
        self._thread = thread
        self._piece = bytearray()
        self._storing: list[asyncio.Future[None]] = []
        self._lock = asyncio.Lock()

    async def write(self, lines: bytes) -> None:
        """Take lines of one partition."""
        self._piece += lines
        if len(self._piece) >= PIECE_BYTES:
            await self._store()

    async def finish(self) -> None:
        """Return when everything is stored."""
        await self._store()
        await asyncio.gather(*self._storing)

    async def _store(self) -> None:
        """Begin to store a piece after the one before it is stored.

        So there is no gap if that fails or is cancelled.
        """
        async with self._lock:
            await asyncio.gather(*self._storing)
            piece, self._piece = self._piece, bytearray()
            loop = asyncio.get_running_loop()
            self._storing = [loop.run_in_executor(self._thread, self._insert, piece)]

    def _insert(self, piece: bytearray) -> None:
        """Store lines in one transaction."""
        if not piece:
            return
        table = self._database.table("events")
        columns = dict(zip(table.columns, map(str, table.types), strict=True))
        with TemporaryFile() as file:  # has no name, so a crash leaves no account data behind
            file.write(piece)
            file.seek(0)
            piece.clear()
            path = f"/dev/fd/{file.fileno()}"
            lines = self._database.read_json(path, columns=columns, format="newline_delimited")
            lines.insert_into("events")


def respond(path: Path, query: str) -> Iterator[tuple[Any, ...]]:
    """Yield the names of the columns, and then the rows. The file can't be changed.

    Raise DatabaseError.
    """
    with _open(path, read_only=True) as database:
        database.execute("SET TimeZone = 'UTC'")
        database.execute(query)
        yield tuple(column[0] for column in database.description or ())
        while rows := database.fetchmany(1_000):
            yield from rows


def _open(path: Path, *, read_only: bool = False) -> duckdb.DuckDBPyConnection:
    try:
        return duckdb.connect(path, read_only=read_only, config={"memory_limit": MEMORY_MAX})
    except duckdb.IOException as fault:
        if "lock" not in str(fault):
            raise
        raise BlockingIOError(
            f"Another program is using {path}. Try again when it has ended, or give this one a file"
            " of its own with --database."
        ) from fault
