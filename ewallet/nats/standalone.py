"""Run a standalone nats-server on a data folder, to restore it or to read a stopped wallet."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from ewallet.host.child import Child
from ewallet.host.data_folder import DataFolder, lock_folder, open_data_folder
from ewallet.nats.binary import find_nats_server
from ewallet.nats.server import nats_program


@asynccontextmanager
async def server_on(
    data_dir: Path, partitions: int, nats_server: str | None
) -> AsyncIterator[None]:
    """Run nats-server for a wallet with this many partitions.

    Raise FatalError if the folder is unusable or locked, or if no nats-server can be found or
    started.
    """
    folder = open_data_folder(data_dir)
    lock = await lock_folder(folder)  # held until this process ends
    binary = find_nats_server(nats_server, folder)
    async with locked_server(binary, folder, lock, partitions):
        yield


@asynccontextmanager
async def locked_server(
    binary: Path, folder: DataFolder, lock: int, partitions: int
) -> AsyncIterator[None]:
    """Like `server_on`, for a caller that holds the `lock`."""
    program, _ = nats_program(binary, folder, lock, partitions)
    server = Child(program)
    running = asyncio.create_task(server.run())
    ready = asyncio.create_task(server.ready.wait())
    try:
        await asyncio.wait({running, ready}, return_when=asyncio.FIRST_COMPLETED)
        if running.done():
            running.result()
        yield
    finally:
        ready.cancel()
        server.stop()
        await running
