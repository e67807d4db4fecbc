"""What tests do to a local wallet: they kill its processes, and read its files and logs."""

import operator
import os
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Self

import psutil

from contracts.chain import Chained, genesis, verify_frame
from contracts.messages.events import Event
from contracts.subjects import journal_stream
from ewallet.nats.configuration import read_urls
from ewallet.nats.permissions import Role
from infra.backup.archive import Archive
from infra.backup.locations import Folder
from infra.storage.partition_store import DOWNLOAD
from rig.polling import until
from rig.wallet import STOP_S_MAX, LocalWallet, with_named_server
from tests.support.chained_frames import decode_event_frame
from tests.support.journal_files import Record, block_paths, records_of, stream_folders
from tests.support.platforms import children_of, command_of
from tests.support.restarts import unplanned_restarts
from tests.system.commands import environment, ewallet, run


def read_stream(folder: Path) -> Iterator[Record]:
    """Yield the messages of a stopped server's stream in order."""
    for path in block_paths(folder):
        yield from records_of(path.read_bytes())


def _archived(journal: Path) -> Iterator[bytes]:
    archive = Archive(Folder(journal.parent))
    for first in sorted(archive.parts(journal.name)):
        yield from (each.data for each in archive.messages(journal.name, first))


class Stack(LocalWallet):
    """One `ewallet up` on a data folder of its own, with one proxy unless a test wants more."""

    def __init__(self, data: Path, **settings: str) -> None:
        super().__init__(data, data.parent / f"{data.name}.stderr", **settings)
        self._planned: list[str] = []

    def plan_restarts(self, *patterns: str) -> Self:
        """Let `end` accept the aborts and restarts whose log lines match a regular expression.

        An abort needs two patterns: one for its traceback, and one for the line of `ewallet up`,
        such as "writer exited with code 1". A restart after `kill` needs none.
        """
        self._planned += patterns
        return self

    def start(self, *options: str, awaits_history: bool = True) -> Self:
        """Start the wallet, and return when it is ready.

        A wallet is ready before its readers have downloaded their history, and queries for that get
        503 meanwhile. So by default this waits for the download too.
        """
        self.spawn(*options)
        self.await_ready()
        if awaits_history:
            until(lambda: [*self.data.glob(f"history/*/{DOWNLOAD}")], operator.not_)
        return self

    def refuses_to_start(self, *options: str) -> str:
        """Start the wallet, check that it exits with 78, and return its output."""
        before = len(self.errors()) if self.log.exists() else 0
        self.spawn(*options)
        assert self.exit_code() == os.EX_CONFIG
        return self.errors()[before:]

    def end(self) -> None:
        """Stop every process unconditionally, and fail if a restart may have hidden a bug.

        That is so if an assertion has failed in any process, and after any abort or restart that
        the test has neither caused by SIGKILL nor named in `plan_restarts`.
        """
        if self._process is not None:
            if "COVERAGE_PROCESS_CONFIG" in os.environ:  # a killed process saves no coverage data
                self._process.terminate()
                with suppress(subprocess.TimeoutExpired):
                    self._process.wait(STOP_S_MAX)
            self._process.kill()
            self.exit_code()
        restarts = []
        for log in filter(Path.is_file, [*self.data.glob("logs/*"), self.log]):
            text = log.read_text(errors="replace")
            before, found, after = text.partition("AssertionError")
            assert not found, f"{log}:\n{before[-3_000:]}{found}{after[:500]}"
            restarts += unplanned_restarts(text, self._planned)[:3]
        assert not restarts, "\n".join([f"Unplanned restarts in {self.data}:", *restarts])

    def keep(self) -> Self:
        """Let a rehearsal's copy accept writes, running or stopped. That retires the old wallet."""
        kept = ewallet("keep-restore", "--data-dir", self.data, **self._settings)
        assert "The copy is kept" in kept
        return self

    def verify(self, *options: object) -> subprocess.CompletedProcess[str]:
        """Run `ewallet verify` on the wallet, running or stopped. Retry if NATS timed out."""
        return run("verify", "--data-dir", self.data, *options, **self._settings)

    def kill(self, role: str, number: signal.Signals = signal.SIGKILL) -> None:
        """Signal the first child of a role."""
        os.kill(self.pids(role)[0], number)

    def kill_all(self, role: str) -> None:
        """Kill all children of a role at once."""
        for pid in self.pids(role):
            os.kill(pid, signal.SIGKILL)

    def kill_everything(self) -> None:
        """Kill all processes at once, as a power cut would."""
        self.stop(signal.SIGKILL)
        deadline = time.monotonic() + STOP_S_MAX
        while holders := _holders(self.data):
            if time.monotonic() > deadline:
                raise TimeoutError(f"processes {holders} outlived the wallet")
            time.sleep(0.02)

    def pids(self, role: str) -> list[int]:
        """Return the process ids of a role: nats-server, writer, reader or proxy."""
        return [pid for pid in self.children() if role in command_of(pid)]

    def children(self) -> list[int]:
        """Return the process ids of all running children."""
        assert self._process is not None
        return children_of(self._process.pid)

    def nats_url(self, role: Role) -> str:
        """Return the address of the wallet's nats-server, with the password of a role."""
        return read_urls((self.data / "nats-server.conf").read_text(), role)[0]

    def events(self, partition: int = 0) -> list[Event]:
        """Return all events of the stopped wallet's journal, read from its files."""
        stream = journal_stream(partition)
        (folder,) = stream_folders(self.data / "nats", stream)
        frames = [record.payload for record in read_stream(folder)]
        for lineage in self.data.glob(f"backup/{stream}-*/parent"):  # after a restore
            frames = [*_archived(lineage.parent), *frames]  # the chain skips duplicates
        tip, events = genesis(partition), []
        for data in frames:
            link = verify_frame(tip, data)
            if isinstance(link, Chained):
                tip = link.tip
                events += decode_event_frame(data).events
        return events

    def environment(self) -> dict[str, str]:
        defaults = {"EWALLET_HTTP_PORT": "0", "EWALLET_PROXIES": "1"}
        settings = {"EWALLET_DATA_DIR": str(self.data)} | defaults | self._settings
        return with_named_server(environment(**settings))


def _holders(data: Path) -> list[int]:
    """Return the processes whose command line names the data folder, such as its nats-server."""
    return [pid for pid in psutil.pids() if str(data) in " ".join(command_of(pid))]
