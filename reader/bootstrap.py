"""Puts a reader together and runs it until it is asked to stop."""

import asyncio
import os
import socket
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from typing import Final

from infra.broker.high_water_mark import HighWaterMarkFile, high_water_mark_path
from infra.broker.port import Broker
from infra.runtime.connection import connect
from infra.runtime.outbox import Outbox
from infra.runtime.process import allow_files, say_ready, unless_stopped
from infra.runtime.quarantine import Quarantine
from infra.runtime.settings import JournalSettings, read_settings
from infra.runtime.wall_clock import unix_us
from infra.storage.partition_store import FILES_MAX, history_folder
from reader.queries.lookups import Lookups
from reader.service.partition import Partition, Shared
from reader.service.results import ResultSender
from reader.service.server import ROLE, ReaderServer

_EVENTS_GATHERED_MAX: Final = 200_000
"""Events that all partitions together keep in memory before they write them. An event takes 500
bytes, and twice as much while it is written. Four transfers of a list take as much as an event."""


async def serve(stop: asyncio.Event) -> None:
    """Run a reader with the settings of the environment until `stop` is set."""
    settings = read_settings(JournalSettings, os.environ)
    allow_files(FILES_MAX * settings.partition_count)
    broker = await unless_stopped(stop, connect(settings, name=_process_name(), role=ROLE))
    try:
        await serve_on(broker, settings, stop, say_ready)
    finally:
        await broker.close()


async def serve_on(
    broker: Broker,
    settings: JournalSettings,
    stop: asyncio.Event,
    ready: Callable[[], None],
    rejections: Quarantine | None = None,
) -> None:
    """Follow the journals, push results, and answer queries until `stop` is set.

    `ready` is called once, when the ends that the journals had at the start are reached. A
    partition whose journal can't be trusted is rejected, and the others go on. If no needed one is
    left, raise the last reason: a restart does not help then.
    """
    numbers = range(settings.partition_count)
    rejections = rejections or Quarantine(numbers)
    shared = Shared(
        broker,
        ResultSender(broker, unix_us),
        Outbox(),
        {},
        asyncio.Lock(),
        Lookups(ThreadPoolExecutor(1, "past")),
        min(settings.snapshot_events, _EVENTS_GATHERED_MAX // settings.partition_count),
    )
    with ExitStack() as files:
        makers: dict[int, Callable[[], Partition]] = {}
        for number in numbers:
            high_water_mark = HighWaterMarkFile(
                high_water_mark_path(settings.data_dir, number, ROLE)
            )
            files.callback(high_water_mark.close)
            folder = history_folder(settings.data_dir, number, ROLE)
            makers[number] = partial(Partition, number, folder, shared, high_water_mark)
        await ReaderServer(_process_name(), shared, makers, rejections).run(stop, ready)


def _process_name() -> str:
    return f"{ROLE}-{socket.gethostname()}-{os.getpid()}"
