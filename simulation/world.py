"""One simulated wallet: its server, its processes, and their supervision.

The world decides which processes there should be, and starts them again when they end, as a
supervisor does. The writers agree among themselves which of them leads.
"""

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from random import Random
from typing import Final

from contracts.partitions import COORDINATOR, all_partitions
from contracts.subjects import LEASES_STREAM, journal_stream, journal_subject, queue_stream
from infra.broker.archive import Archive
from infra.broker.memory.broker import MemoryServer
from infra.broker.memory.jetstream import Stream
from infra.broker.port import BrokerError, StoredMessage
from infra.runtime.process import FatalError, TransientError, causes
from simulation.audit.books import InvariantError
from simulation.audit.history import damage
from simulation.cases import ARCHIVE_READ, OF_EACH_RUN, note_death, note_old_ids
from simulation.loop import VirtualLoop
from simulation.network_model import SeededNetworkModel
from simulation.processes import (
    PARTITION_COUNT,
    Process,
    ProxyProcess,
    ReaderProcess,
    WriterProcess,
)
from simulation.threads import Threads
from simulation.trace import Trace

_START_MS: Final = 1_700_000_000_000
_LAYOUTS: Final = (
    ((0, 1, 2, 3, COORDINATOR),),
    ((0, 1), (2, 3, COORDINATOR)),
    ((0, 1, 2, 3), (COORDINATOR,)),
    ((0,), (1,), (2,), (3,), (COORDINATOR,)),
)
"""Groups of partitions that share a writer process."""

_WRITERS_EVENTS: Final = (10, 20)
_READERS_EVENTS: Final = (20, 100)
_IN_MEMORY: Final = [
    *(queue_stream(partition) for partition in all_partitions(PARTITION_COUNT)),
    LEASES_STREAM,
]


class _WatchedArchive(Archive, frozen=True, kw_only=True):
    """An archive that counts how often it was needed."""

    cases: Counter[str]

    def messages(self, journal: str, first: int) -> Sequence[StoredMessage]:
        """See Archive."""
        self.cases[ARCHIVE_READ] += 1
        return super().messages(journal, first)


class Appended:
    """A message that a stream has stored."""

    __slots__ = ("at_s", "message", "stream")

    def __init__(self, stream: str, message: StoredMessage, at_s: float) -> None:
        self.stream = stream
        self.message = message
        self.at_s = at_s


class World:
    """Server and processes of one run."""

    def __init__(self, seed: int, folder: Path, loop: VirtualLoop) -> None:
        self.now_s: Callable[[], float] = loop.time
        self.faults = Counter[str]()
        self.cases = Counter[str]()
        """Hard cases that were reached."""
        self.story = Trace(loop.time)
        loop.do = Threads(self.crash, self.cases, Random(f"{seed} deaths")).do
        self.clock_skew_s = 0.0
        self.network_model = SeededNetworkModel(Random(f"{seed} weather"), self.faults)
        self.server = MemoryServer(self._now_ns, self.network_model)
        self.server.on_stored = self._note_stored
        self.is_server_down = False
        self.listeners: list[Callable[[Appended], None]] = []
        """Functions that get every stored message."""
        self._rng = Random(f"{seed} world")
        sizes = Random(f"{seed} snapshots")
        self._snapshot_events = sizes.choice(_WRITERS_EVENTS)
        reader_events = sizes.choice(_READERS_EVENTS)
        self.on_violation: Callable[[InvariantError], None] = lambda _violation: None
        self._archive = self._make_archive(folder, Random(f"{seed} archive"))
        rng = Random(f"{seed} processes")
        self._pairs = [
            self._pair(number, group, folder, rng)
            for number, group in enumerate(self._rng.choice(_LAYOUTS))
        ]
        self.writers = [writer for pair in self._pairs for writer in pair]
        self.readers = [
            ReaderProcess(
                name,
                self.server,
                folder,
                rng,
                archive=self._archive,
                snapshot_events=reader_events,
            )
            for name in ("r0", "r1")
        ]
        self.proxies = [
            ProxyProcess(name, self.server, folder, rng, archive=None) for name in ("p0", "p1")
        ]
        self._wanted: list[Process] = [
            *(present for present, _ in self._pairs),
            self.readers[0],
            *self.proxies,
        ]
        if self._rng.random() < 0.5:
            self._wanted.append(self.readers[1])
        if self._rng.random() < 0.5:
            self._wanted += [standby for _, standby in self._pairs]
        for process in self.processes:
            process.on_end = self._note_end

    @property
    def processes(self) -> list[Process]:
        """Return all processes that may run."""
        return [*self.writers, *self.readers, *self.proxies]

    @property
    def alive(self) -> list[Process]:
        """Return all processes that run now."""
        return [process for process in self.processes if process.is_alive]

    @property
    def present_writers(self) -> list[WriterProcess]:
        """Return the writers that should run; together they can lead all partitions."""
        return [writer for writer in self.writers if writer in self._wanted]

    @property
    def missing_cases(self) -> list[str]:
        """Return the hard cases that this run has yet to reach."""
        return [case for case in OF_EACH_RUN if not self.cases[case]]

    # --- life ---

    def start(self) -> None:
        """Start all processes that there should be."""
        for process in self._wanted:
            self._start(process)

    def start_rival(self, old: WriterProcess) -> None:
        """Start the second writer of a pair, while the first one may still run."""
        rival = self._other(old)
        if not rival.is_alive:
            if rival not in self._wanted:
                self._wanted.append(rival)
            self._start(rival)

    def crash(self, process: Process) -> None:
        """Kill a process, and start it again after a while if it is wanted."""
        if process.is_alive:
            self.faults[f"{process.role} crashed"] += 1
            self.story.tell(f"crash of {process.name}")
            if isinstance(process, WriterProcess):
                note_death(process, self.cases)
            process.crash()
            self._start_later(process)

    def crash_server(self, down_s: float) -> None:
        """Kill the broker with all that it has in memory. It comes back after a while."""
        if self.is_server_down:
            return
        self.faults["server crashed"] += 1
        self.story.tell(f"crash of the server, for {down_s:.3f} s")
        self.is_server_down = True
        for process in self.alive:
            process.split(arriving=0)
        self.server.crash(_IN_MEMORY, self.network_model)
        asyncio.get_running_loop().call_later(down_s, self._start_server)

    def lose_queues_leader(self, partition: int, for_s: float) -> None:
        """Let a queue reject messages for a while."""
        stream, leaderless = queue_stream(partition), self.server.leaderless
        if stream not in leaderless:
            self.faults["queue without a leader"] += 1
            self.story.tell(f"{stream} without a leader, for {for_s:.3f} s")
            leaderless.add(stream)
            asyncio.get_running_loop().call_later(for_s, leaderless.discard, stream)

    def split(self, process: Process, for_s: float) -> None:
        """Cut a process off from the server for a while."""
        connection = process.connection
        if process.is_alive and connection is not None:
            self.faults[f"{process.role} split off"] += 1
            self.story.tell(f"split of {process.name}, for {for_s:.3f} s")
            process.split()
            asyncio.get_running_loop().call_later(for_s, process.heal, connection)

    def pause(self, process: Process, for_s: float) -> None:
        """Hold back all messages of a process for a while. No side notices a broken connection."""
        if process.is_alive and process.connection is not None:
            self.faults[f"{process.role} paused"] += 1
            self.story.tell(f"pause of {process.name}, for {for_s:.3f} s")
            process.connection.session.delay(self.now_s() + for_s)

    def jump_clock(self, by_s: float) -> None:
        """Change the clock of the machines."""
        self.faults["clock forward" if by_s > 0 else "clock back"] += 1
        self.story.tell(f"the clock jumps by {by_s:.3f} s")
        self.clock_skew_s += by_s

    def repeat_frame(self, partition: int, rng: Random) -> None:
        """Append a frame again that the journal holds already, as a lost writer might."""
        stream = self.server.streams.get(journal_stream(partition))
        if stream is not None and stream.messages:
            self.faults["journal frame repeated"] += 1
            self.story.tell(f"an old frame of {stream.name} comes again")
            self.server.publish(journal_subject(partition), rng.choice(stream.messages).data)

    def damage_file(self, rng: Random) -> None:
        """Damage a file of a writer's or reader's history, and mostly kill that process."""
        self._damage_archive(self._archive.folders[0], rng)
        process = rng.choice((*self.writers, *self.readers))
        damaged = damage(process.settings.data_dir / "history", rng)
        if damaged is None:
            return
        how, file = damaged
        self.faults[f"file {how}"] += 1
        self.story.tell(f"{process.name}: {file.parent.name}/{file.name} is {how}")
        if rng.random() < 0.7:
            self.crash(process)

    # --- inside ---

    def _make_archive(self, folder: Path, rng: Random) -> Archive:
        """Return an archive for tiny parts."""
        folders = folder / "archive-1", folder / "archive-2"
        for each in folders:
            each.mkdir()
        part_bytes = rng.choice((300, 1_000))
        return _WatchedArchive(
            folders,
            keep_bytes=2 * part_bytes,
            part_bytes=part_bytes,
            cases=self.cases,
        )

    def _damage_archive(self, folder: Path, rng: Random) -> None:
        """Damage a file on one of the archive's disks."""
        damaged = damage(folder, rng)
        if damaged is not None:
            how, file = damaged
            self.faults[f"archived part {how}"] += 1
            self.story.tell(f"{file.relative_to(folder.parent)} is {how}")

    def _start(self, process: Process) -> None:
        if not process.is_alive and process in self._wanted:
            self.story.tell(f"start of {process.name}")
            try:
                process.start()
            except InvariantError as violation:
                self.on_violation(violation)
                return
            if self.is_server_down:
                process.split(arriving=0)

    def _start_later(self, process: Process) -> None:
        delay_s = 0.05 if self.network_model.is_over else self._rng.choice((0.02, 0.3, 2.0))
        asyncio.get_running_loop().call_later(delay_s, self._start, process)

    def _start_server(self) -> None:
        self.story.tell("the server is back")
        self.is_server_down = False
        for process in self.alive:
            assert process.connection is not None
            delay_s = 0.3 * self._rng.random()
            asyncio.get_running_loop().call_later(delay_s, process.heal, process.connection)

    def _note_end(self, process: Process, error: Exception | None) -> None:
        """Note that a process ended by itself."""
        self.story.tell(f"end of {process.name}: {error!r}")
        found = [] if error is None else list(causes(error))
        fatal = [cause for cause in found if isinstance(cause, FatalError)]
        bugs = [
            cause
            for cause in found
            if not isinstance(cause, BrokerError | TransientError | FatalError)
        ]
        if bugs:
            self.on_violation(InvariantError(f"{process.name} stopped with a bug: {bugs[0]!r}"))
        elif fatal:
            self.on_violation(InvariantError(f"{process.name} found itself unfit: {fatal[0]}"))
        else:
            self._start_later(process)

    def _pair(
        self, number: int, group: tuple[int, ...], folder: Path, rng: Random
    ) -> tuple[WriterProcess, WriterProcess]:
        """Return two processes that can lead the same partitions."""
        first, second = (
            WriterProcess(
                f"w{number}{letter}",
                self.server,
                folder,
                rng,
                archive=self._archive,
                snapshot_events=self._snapshot_events,
            )
            for letter in "ab"
        )
        for process in (first, second):
            process.all_partitions = frozenset(group)
            process.wall_ns = self._now_ns
        return first, second

    def _other(self, writer: WriterProcess) -> WriterProcess:
        """Return the other process of a pair."""
        first, second = next(pair for pair in self._pairs if writer in pair)
        return second if writer is first else first

    def now_ms(self) -> int:
        """Return what the clock of the machines says, Unix ms."""
        return self._now_ns() // 1_000_000

    def _now_ns(self) -> int:
        return _START_MS * 1_000_000 + int((self.now_s() + self.clock_skew_s) * 1e9)

    def _note_stored(self, stream: Stream, message: StoredMessage) -> None:
        if not stream.subjects:
            return  # keys and leases move no money
        appended = Appended(stream.name, message, self.now_s())
        for writer in self.writers:
            for leader in writer.leaders:
                if journal_stream(leader.partition) == stream.name:
                    note_old_ids(leader.machine.rules.outcomes, self.cases)
        for listener in self.listeners:
            listener(appended)
