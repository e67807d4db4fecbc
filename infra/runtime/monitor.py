"""What every service measures about itself for `/metrics`: hops, event loop delay and disks."""

import asyncio
import logging
import shutil
import socket
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import cache
from importlib.metadata import version
from pathlib import Path
from time import perf_counter
from typing import Final

from contracts.histogram import Histogram
from contracts.messages.status import Disk, ProcessMetrics, ProcessStart
from contracts.subjects import EXIT_SUBJECT
from infra.backup.locations import Folder
from infra.broker.port import Broker, BrokerError, JournalLostError
from infra.fail_stop import causes
from infra.runtime.settings import JournalSettings
from infra.runtime.wall_clock import unix_ms
from infra.storage.integrity import Fault, count_fault, fault_counts

_log = logging.getLogger(__name__)

PROCESS_START: Final = ProcessStart(socket.gethostname(), unix_ms())
"""Where and when this process started: a service imports this module at its start."""

_PROBE_EVERY_S: Final = 0.25
_STALL_S: Final = 2.0
_DISKS_EVERY_S: Final = 2.0
_NAME_BYTES_MAX: Final = 100


class Monitor:
    """The measurements of one process."""

    def __init__(self, hops: Iterable[str] = ()) -> None:
        """`hops` are the stages of a transfer that this process times."""
        self.hops: Final = {hop: Histogram() for hop in hops}
        self._loop_delay = Histogram()
        self.disks: dict[str, Disk] = {}

    def report(self) -> ProcessMetrics:
        """Return the present measurements. They keep changing, so use them before awaiting."""
        return ProcessMetrics(
            _version(), self.hops, self._loop_delay, fault_counts(), self.disks, PROCESS_START
        )

    async def probe_loop(self) -> None:
        """Measure how late the event loop runs a timer, and log stalls, until cancelled."""
        while True:
            due_s = perf_counter() + _PROBE_EVERY_S
            await asyncio.sleep(_PROBE_EVERY_S)
            delay_s = perf_counter() - due_s
            self._loop_delay.observe(1e6 * delay_s)
            if delay_s >= _STALL_S:
                _log.warning(
                    "This process stalled for at least %d s. Check whether it was paused, or lacks"
                    " CPU or memory.",
                    delay_s,
                    extra={"fields": {"event": "stalled", "duration_s": int(delay_s)}},
                )

    async def watch_disks(self, settings: JournalSettings) -> None:
        """Measure the disks of the data folder and the backup, until cancelled.

        This uses a thread, because a network file system may hang.
        """
        folders = {"data": settings.data_dir}
        if isinstance(settings.backup, Folder):
            folders["backup"] = settings.backup.path
        while True:
            self.disks = await asyncio.to_thread(_disks, folders)
            await asyncio.sleep(_DISKS_EVERY_S)


@cache
def _version() -> str:
    return version("ewallet")


def _disks(folders: Mapping[str, Path]) -> dict[str, Disk]:
    found = {}
    for name, folder in folders.items():
        with suppress(OSError):  # the folder is not mounted, or not created yet
            usage = shutil.disk_usage(folder)
            found[name] = Disk(usage.free, usage.total)
    return found


async def announce_damage(broker: Broker, name: str, error: Exception) -> None:
    """Tell the proxies if `error` ends this process with a quarantine or a lost journal.

    The process's own counters end with it, usually before a scrape has seen them.
    """
    is_lost = any(isinstance(cause, JournalLostError) for cause in causes(error))
    if is_lost or fault_counts()[Fault.QUARANTINE]:
        with suppress(BrokerError):
            await broker.publish(EXIT_SUBJECT, name.encode())


async def count_exits(broker: Broker) -> None:
    """From now on, count and log the exits that `announce_damage` announces."""

    def receive(name: bytes) -> None:
        count_fault(Fault.PROCESS_EXIT)
        _log.error(
            "%r has exited because of a damaged journal or a quarantine. Its log says what to do.",
            name[:_NAME_BYTES_MAX].decode(errors="replace"),
        )

    await broker.subscribe(EXIT_SUBJECT, receive)
