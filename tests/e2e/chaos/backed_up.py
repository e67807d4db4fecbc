"""The three hosts with a continuous backup, and what a long run samples from them."""

import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final, NamedTuple

from tests.e2e.availability.hosts import Disk, Hosts
from tests.e2e.cluster import SERVICES
from tests.s3.seaweed import SECRET, Seaweed, new_prefix

_ALL: Final = (*SERVICES, "backup")


class Process(NamedTuple):
    """One sample of a process's memory."""

    name: str
    pid: int
    rss_mib: float
    anonymous_mib: float
    """The part of the RSS that no file backs."""


class BackedUpHosts(Hosts):
    """A cluster of four partitions whose backup service writes to `s3`."""

    def __init__(self, disks: dict[int, Disk], s3: Seaweed, snapshot_events: int) -> None:
        super().__init__(disks, partition_count=4)
        self.s3 = s3
        self.patience = 1
        """A factor for the timeouts of commands."""
        self.files += ("deploy/backup.yml", "tests/e2e/chaos/snapshots.yml")
        self.variables = s3.variables | {
            "READER_ACCESS_KEY_ID": "reader",
            "READER_SECRET_ACCESS_KEY": SECRET,
            "EWALLET_BACKUP": str(new_prefix()),
            "EWALLET_JOURNAL_KEEP": "1MB",  # so that truncation begins early in the hour
            "SNAPSHOT_EVENTS": str(snapshot_events),
        }

    def _run(self, *command: str, timeout_s: float, stdin: str = "") -> str:
        return super()._run(*command, timeout_s=self.patience * timeout_s, stdin=stdin)

    def heal(self) -> None:
        """Undo what a fault may have left behind when it failed halfway."""
        for service in _ALL:
            for undo in (self.unpause, self.connect, self.start):
                with suppress(AssertionError, KeyError):  # there was nothing to undo
                    undo(service)
        self.await_ready()

    def backup_url(self) -> str:
        (address,) = self._addresses(["backup"])
        return f"http://{address}:9465"

    def processes(self) -> list[Process]:
        """Return the running processes of all services, without health checks."""
        return [
            process
            for service, container in zip(_ALL, self._inspect(_ALL), strict=True)
            for process in _process_tree(service, container["State"]["Pid"])
        ]


def _process_tree(name: str, pid: int) -> Iterator[Process]:
    with suppress(OSError, KeyError):  # it has ended
        status = Path(f"/proc/{pid}/status").read_text()
        kib = dict(re.findall(r"^(\w+):\s+(\d+) kB", status, re.MULTILINE))
        yield Process(name, pid, int(kib["VmRSS"]) / 1024, int(kib["RssAnon"]) / 1024)
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            for child in children.read_text().split():
                program = Path(f"/proc/{child}/comm").read_text().strip()
                yield from _process_tree(f"{name} > {program}", int(child))
