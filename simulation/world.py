"""One simulated deployment: the broker, the processes and their supervisor.

The world decides which processes should be running and restarts them when they exit. The writers
elect their leaders themselves.
"""

import asyncio
import itertools
import traceback
from collections import Counter
from collections.abc import Callable, Sequence
from contextvars import Context
from copy import copy
from enum import Enum
from functools import partial
from pathlib import Path
from random import Random
from typing import Final

from backup.history.stored_cuts import Cut
from contracts.limits import OUTBOX_TRANSFERS_MAX
from contracts.partitions import COORDINATOR, all_partitions, with_coordinator
from contracts.slot_map import SlotMap
from contracts.subjects import (
    LEASES_STREAM,
    journal_stream,
    journal_subject,
    queue_stream,
    step_subject,
)
from contracts.versions import OLDEST_COMPATIBLE, RELEASE
from infra.backup.archive import Archive
from infra.broker.port import StoredMessage
from infra.fail_stop import causes
from infra.runtime.cluster_version import ClusterVersion
from infra.runtime.process import EXPECTED_ERRORS, FATAL_ERRORS
from simulation.audit.books import InvariantError
from simulation.backup.location import SimulatedFolder, StorageFaults
from simulation.backup.services import (
    BackupProcess,
    CopierProcess,
    ServiceProcess,
    choose_awaited_limits,
    choose_plan,
)
from simulation.broker.jetstream import Stream
from simulation.broker.watched import WatchedServer
from simulation.cases import (
    ARCHIVE_READ,
    DEPOSED_SERVER,
    OLD_ID,
    OLD_QUEUE,
    RECOVERED,
    REQUIRED_PER_RUN,
    SLOW_FLUSH,
    WHOLE_JOURNAL,
    death,
)
from simulation.checks.history import damage
from simulation.loop import PausingLoop
from simulation.network_model import SeededNetworkModel
from simulation.processes import (
    Delivery,
    Process,
    ProxyProcess,
    ReaderProcess,
    WriterProcess,
    injected_causes,
)
from simulation.threads import Threads
from simulation.trace import Trace
from writer.core.accounts.idempotency import IdempotencyStore
from writer.core.coordination.coordinator import Coordinator

_MIDDAY_MS: Final = 1_699_963_200_000
_MIDNIGHTS_MS: Final = (1_700_006_400_000, 1_704_067_200_000, 1_709_251_200_000)
"""The ends of 14 November 2023, 31 December 2023 and 29 February 2024, in UTC."""
_MIDNIGHTS_SHARE: Final = 0.7
_GROUPS_SHARE: Final = 0.3
"""The share of deployments whose readers are divided into groups too."""

_SKEWS_MS: Final = (0, 0, 3, -40, 700, -900, 1_800)
"""How far a writer's clock is ahead of the broker's. None is far enough to keep it from leading."""
_PROXY_SKEWS_MS: Final = (0, 0, -180_000, 3_600_000)
_UNFINALIZED_SHARE: Final = 0.3
"""The share of runs that begin under the previous cluster version."""
_FINALIZED_AFTER_S: Final = (3.0, 10.0, 30.0, 1e6)
_OUTBOX_CAPACITIES: Final = (2, 24, OUTBOX_TRANSFERS_MAX, OUTBOX_TRANSFERS_MAX)
"""Single transfers fill the smallest, and a batch fills the next one."""
_WRITERS_EVENTS: Final = (10, 20)
_READERS_EVENTS: Final = (20, 100)
_CLOCK_RATES: Final = (0.98, 1.0, 1.0, 1.02)
_REPLICATED_SHARE: Final = 0.8
_NEVER_WAITING_SHARE: Final = 0.4
"""The share of embedded wallets that never wait for their backup."""
_WAITING_AT_FIRST_SHARE: Final = 0.8
_REPLACED: Final = "a restore or a split"
"""A phrase in the errors with which a wallet stops because another has its location."""
_TWO_BACKUPS_SHARE: Final = 0.2
_STALL_SHARE: Final = 0.25
_STALLS_S: Final = (0.02, 0.1, 0.3, 2.0)
_PART_BYTES: Final = (300, 1_000)
"""Parts are tiny, so that archiving happens often."""


class _WatchedArchive(Archive, frozen=True, kw_only=True):
    """An archive that counts its reads."""

    cases: Counter[str]

    def messages(self, journal: str, first: int) -> Sequence[StoredMessage]:
        """See Archive."""
        self.cases[ARCHIVE_READ] += 1
        return super().messages(journal, first)


class Outage(Enum):
    """How a process is taken out."""

    KILLED = "killed"
    PAUSED = "paused"
    ISOLATED = "isolated"


class Appended:
    """A message that a stream has stored."""

    __slots__ = ("at_s", "message", "stream")

    def __init__(self, stream: str, message: StoredMessage, at_s: float) -> None:
        self.stream = stream
        self.message = message
        self.at_s = at_s


class World:
    """The broker and the processes of one run, with methods to inject faults."""

    def __init__(self, seed: int, folder: Path, loop: PausingLoop, slots: SlotMap) -> None:  # noqa: PLR0915  # one per setting
        self.now_s: Callable[[], float] = loop.time
        self.faults = Counter[str]()
        self.cases = Counter[str]()
        """Hard cases that were reached."""
        self.trace = Trace(loop.time)
        self.machines = [self]
        """This world, and those that `other_machine` has added."""
        threads = Threads(self._crash_anywhere, self.cases, Random(f"{seed} deaths"))
        loop.do = threads.do
        loop.outlives_caller = threads.outlives_caller
        calendar = Random(f"{seed} calendar")
        self.crosses_midnight = calendar.random() < _MIDNIGHTS_SHARE
        """Whether the run starts a few seconds before the end of a UTC day."""
        before_midnight_ms = calendar.choice(_MIDNIGHTS_MS) - calendar.randint(4_000, 16_000)
        self._start_ms = before_midnight_ms if self.crosses_midnight else _MIDDAY_MS
        self.clock_skew_s = 0.0
        self._latest_before_jump_ms = 0
        self.jumped_forward_s = 0.0
        """The sum of the wall clock's forward jumps."""
        # Each label seeds a random stream, so changing one changes what every seed does.
        self.network_model = SeededNetworkModel(Random(f"{seed} weather"), self.faults, self.cases)
        self.is_server_down = False
        self.listeners: list[Callable[[Appended], None]] = [self._stall_only_reader]
        """Callbacks that receive every stored message."""
        self.observers: list[Callable[[Delivery], None]] = []
        """Callbacks that receive everything that reaches a client."""
        self._rng = Random(f"{seed} world")
        sizes = Random(f"{seed} snapshots")
        self._snapshot_events = sizes.choice(_WRITERS_EVENTS)
        self._reader_events = sizes.choice(_READERS_EVENTS)
        self.on_violation: Callable[[InvariantError], None] = lambda _violation: None
        self.outbox_capacity = Random(f"{seed} outboxes").choice(_OUTBOX_CAPACITIES)
        self._skews = Random(f"{seed} skews")
        self._is_replicated = Random(f"{seed} replicas").random() < _REPLICATED_SHARE
        waiting = Random(f"{seed} waiting")
        self.may_wait = not self._is_replicated and waiting.random() >= _NEVER_WAITING_SHARE
        """Whether the wallet waits for its backup during some of the run."""
        self.waits = self.may_wait and waiting.random() < _WAITING_AT_FIRST_SHARE
        self.may_be_replaced = False
        """Whether a process may stop for good because a restore has taken the location over."""
        self.restored_from: Cut | None = None
        """The cut at which a restore or a split has begun the deployed wallet."""
        self.cluster_version = ClusterVersion()
        """The view of all processes."""
        upgrade = Random(f"{seed} upgrade")
        if upgrade.random() < _UNFINALIZED_SHARE and not self.may_wait:  # `up` would finalize
            self.cluster_version.active = OLDEST_COMPATIBLE
            loop.call_later(upgrade.choice(_FINALIZED_AFTER_S), self._finalize)
        self._loop = loop
        self._seed = seed
        self.folder = folder
        self._stopped: Sequence[Process] = ()
        self._out: dict[Process, Outage] = {}
        """The processes that stay out until `bring_back`."""
        self.on_truncated: Callable[[Stream], None] = lambda _stream: None
        self._part_bytes = Random(f"{seed} archive").choice(_PART_BYTES)
        self.has_damaged_files = False
        self._damaged_parts: set[Path] = set()
        self.storage_faults = StorageFaults(
            Random(f"{seed} storage"), self.faults, self._crash_anywhere
        )
        loop.delay_s = self.storage_faults.delay_s
        self._generations = itertools.count(1)
        self.use_location(folder / "backup")
        self.deploy(self.new_server(), slots)

    def use_location(self, path: Path) -> None:
        """Back the next deployment up in this folder."""
        path.mkdir(exist_ok=True)
        self.location = SimulatedFolder(path, self.storage_faults)
        self.archive = _WatchedArchive(
            self.location,
            keep_bytes=2 * self._part_bytes,
            part_bytes=self._part_bytes,
            cases=self.cases,
        )

    def other_machine(self) -> World:
        """Return a world for another wallet, with this one's location, network and statistics.

        It has no processes or listeners. A restore deploys its wallet.
        """
        other = copy(self)
        other.writers = []
        other.readers = []
        other.proxies = []
        other.backup_processes = []
        other.wanted = []
        other.listeners = []
        other.observers = []
        other.on_truncated = lambda _stream: None
        other._out = {}  # noqa: SLF001  # of the same class
        self.machines.append(other)
        return other

    def new_server(self) -> WatchedServer:
        """Return an empty server, which has no delays or faults until it is deployed."""
        server = WatchedServer(self._now_ns, self._violate, is_replicated=self._is_replicated)
        server.generation = next(self._generations)
        server.on_truncated = self._note_truncated
        return server

    def deploy(self, server: WatchedServer, slots: SlotMap) -> None:
        """Set up processes with empty folders around a server, in the place of any former ones."""
        self.server, self.slots = server, slots
        server.network_model, server.on_stored = self.network_model, self._note_stored
        server.crash((), self.network_model)  # a restart, after which its disks take time
        seed, folder, count = self._named(str(self._seed)), self.folder, slots.partition_count
        rng = Random(f"{seed} processes")
        layout = self._rng.choice(_layouts(count))
        groups: Sequence[Sequence[int]] = [range(count)]
        if (dice := Random(f"{seed} groups")).random() < _GROUPS_SHARE and count > 1:
            groups = dice.choice(_groupings(count))
            layout = [with_coordinator(group) for group in groups]
        self._pairs = [self._pair(number, led, folder, rng) for number, led in enumerate(layout)]
        self.writers = [writer for pair in self._pairs for writer in pair]
        self.readers = [
            ReaderProcess(
                self._named(f"r{number}"),
                server,
                folder,
                rng,
                partition_count=count,
                archive=self.archive,
                snapshot_events=self._reader_events,
                serves=frozenset(groups[number // 2]),
            )
            for number in range(2 * len(groups))
        ]
        self.proxies = [
            ProxyProcess(name, server, folder, rng, partition_count=count, archive=None)
            for name in map(self._named, ("p0", "p1"))
        ]
        for process in (*self.readers, *self.proxies):
            process.cluster_version = self.cluster_version
        for proxy in self.proxies:
            proxy.on_delivery = self.deliver
            proxy.wall_ms = partial(self._skewed_ms, self._skews.choice(_PROXY_SKEWS_MS))
        self.backup_processes = self._backup_pairs(Random(f"{seed} backup"))
        self.wanted: list[Process] = [
            *(present for present, _ in self._pairs),
            *self.readers[::2],
            *self.proxies,
            *self.backup_processes[::2],
        ]
        """The processes that the supervisor keeps running."""
        self.readers[0].is_alone = self.has_only_reader
        if self._rng.random() < 0.5 and not self.has_only_reader:
            self.wanted += self.readers[1::2]
        if Random(f"{seed} second backup").random() < _TWO_BACKUPS_SHARE:
            self.wanted += self.backup_processes[1::2]
        if self._rng.random() < 0.5:
            self.wanted += [standby for _, standby in self._pairs]
        for process in self.processes:
            process.on_end = self._note_end
            process.on_abort = self._note_abort
        self._awaited_limits = choose_awaited_limits(Random(f"{seed} awaited"), self._part_bytes)
        if self.may_wait:
            self.set_waiting(waits=self.waits)

    def set_waiting(self, *, waits: bool) -> None:
        """Change the stopped wallet's setting. A waiting one has one service and no copiers."""
        self.waits = waits
        for process in self.processes:
            process.is_gated = waits
        service = self.backup_processes[0]
        service.awaited_limits = self._awaited_limits if waits else None
        self.wanted = [each for each in self.wanted if not each.writes_backup]
        self.wanted += [service] if waits else self.backup_processes[::2]

    @property
    def has_only_reader(self) -> bool:
        """Return whether the wallet is embedded and has one partition, and so admits one reader."""
        return not self._is_replicated and self.slots.partition_count == 1

    @property
    def processes(self) -> list[Process]:
        """Return all processes, running or not, in pairs that can do each other's work."""
        return [*self.payment_processes, *self.backup_processes]

    @property
    def payment_processes(self) -> list[Process]:
        """Return the processes for which a payment may wait."""
        return [*self.writers, *self.readers, *self.proxies]

    @property
    def timeline(self) -> str:
        """Return the id of the deployed wallet's timeline in the backup."""
        return str(self.server.generation)

    @property
    def latest_ms(self) -> int:
        """Return the latest time that the wall clock has shown, even if it has jumped back."""
        return max(self._latest_before_jump_ms, self.now_ms())

    @property
    def alive(self) -> list[Process]:
        """Return the running processes."""
        return [process for process in self.processes if process.is_alive]

    @property
    def active_writers(self) -> list[WriterProcess]:
        """Return the writers that should run; together they can lead all partitions."""
        return [writer for writer in self.writers if writer in self.wanted]

    @property
    def routed_proxies(self) -> list[ProxyProcess]:
        """Return the proxies that get requests. The load balancer avoids one that stays out."""
        return [proxy for proxy in self.proxies if proxy not in self._out]

    @property
    def missing_cases(self) -> list[str]:
        """Return the hard cases that this run has yet to reach."""
        return [case for case in REQUIRED_PER_RUN if not self.cases[case]]

    def guarded[T](self, take: Callable[[T], None]) -> Callable[[T], None]:
        """Wrap a callback so that a failed check ends the run instead of raising in the caller."""

        def guarded(what: T) -> None:
            try:
                take(what)
            except InvariantError as violation:
                self.on_violation(violation)

        return guarded

    def deliver(self, delivery: Delivery) -> None:
        """Pass something that has reached a client to the observers."""
        for observer in self.observers:
            observer(delivery)

    # --- lifecycle and faults ---

    def start(self) -> None:
        """Start every process that should be running."""
        self._stopped = ()
        for process in self.wanted:
            self._start(process)

    def keep_down(self, processes: Sequence[Process]) -> None:
        """Crash these processes and keep them down until `start`. All others should run."""
        self._stopped = processes
        for process in processes:
            self.crash(process)
        for process in self.wanted:
            self._start(process)

    def shut_down(self) -> None:
        """Send SIGTERM to all processes, and keep them down until `start`."""
        self._stopped = self.processes
        for process in self.processes:
            self.stop(process)

    def start_peer(self, process: Process) -> None:
        """Start the other process of a pair, while `process` may still be running."""
        if process not in self.processes:  # the wallet was split meanwhile
            return
        index = self.processes.index(process)
        peer = self.processes[index - 1 if index % 2 else index + 1]
        if not peer.is_alive:
            if peer not in self.wanted:
                self.wanted.append(peer)
            if peer.has_ended:
                self._start(peer)
            else:
                self._start_later(peer)

    def take_out(self, process: Process, outage: Outage) -> None:
        """Kill, pause or isolate a process, and don't restart it, until `bring_back`."""
        if not process.is_alive:
            outage = Outage.KILLED
        self.faults[f"{process.role} stays {outage.value}"] += 1
        self.trace.record(f"{process.name} stays {outage.value}")
        self._out[process] = outage
        match outage:
            case Outage.KILLED:
                self.crash(process)
            case Outage.PAUSED:
                self._loop.pause(process.connection)
            case Outage.ISOLATED:
                process.isolate()

    def bring_back(self) -> None:
        """Restart, resume or reconnect the processes that were taken out."""
        out, self._out = self._out, {}
        for process, outage in out.items():
            self.trace.record(f"{process.name} is no longer {outage.value}")
            if not process.is_alive:
                self._start_later(process)
            elif outage is Outage.PAUSED:
                self._loop.resume(process.connection)
            else:
                assert process.connection is not None
                process.heal(process.connection)

    def crash(self, process: Process) -> None:
        """Kill a process, and restart it after a delay if it should be running."""
        if process.is_alive:
            self.faults[f"{process.role} crashed"] += 1
            self.trace.record(f"crash of {process.name}")
            if isinstance(process, WriterProcess):
                Context().run(_note_death, process, self.cases)  # no work of a process
            process.crash()
            self._loop.resume(process.connection)
            self._start_later(process)

    def stop(self, process: Process) -> None:
        """Send SIGTERM to a process. It is restarted once it has exited by itself."""
        if process.is_alive:
            self.faults[f"{process.role} stopped"] += 1
            self.trace.record(f"stop of {process.name}")
            process.stop.set()

    def crash_server(self, down_s: float) -> None:
        """Kill the broker, losing its in-memory state, and restart it after `down_s`."""
        if self.is_server_down:
            return
        self.faults["server crashed"] += 1
        self.trace.record(f"crash of the server, for {down_s:.3f} s")
        self.is_server_down = True
        for process in self.alive:
            process.isolate(arriving=0)
        in_memory = [*map(queue_stream, all_partitions(self.slots.partition_count))]
        if not self._is_replicated:
            in_memory.append(LEASES_STREAM)
        self.server.crash(in_memory, self.network_model)
        asyncio.get_running_loop().call_later(down_s, self._start_server)

    def lose_queue_leader(self, partition: int, for_s: float) -> None:
        """Leave a queue without a leader for `for_s`, so that it rejects messages."""
        stream, leaderless = queue_stream(partition), self.server.leaderless
        if stream not in leaderless:
            self.faults["queue without a leader"] += 1
            self.trace.record(f"{stream} without a leader, for {for_s:.3f} s")
            leaderless.add(stream)
            asyncio.get_running_loop().call_later(for_s, leaderless.discard, stream)

    def lose_queue_server(self, partition: int, for_s: float, *, is_paused: bool) -> None:
        """Pause or isolate the only server of a queue for `for_s`."""
        stream = queue_stream(partition)
        if self.server.begin_absence(stream, for_s, is_paused=is_paused):
            fault = "queue's server paused" if is_paused else "queue's server isolated"
            self.faults[fault] += 1
            self.trace.record(f"{fault}: {stream}, for {for_s:.3f} s")

    def delay_steps(self, partition: int, for_s: float) -> None:
        """Leave a queue without a leader, and keep its first steps back until `release_steps`."""
        self.server.first_lost[step_subject(partition)] = []
        self.lose_queue_leader(partition, for_s)

    def release_steps(self, partition: int) -> None:
        """Queue the steps that `delay_steps` has kept back."""
        for data in self.server.first_lost.pop(step_subject(partition), ()):
            self.trace.record(f"late steps in {queue_stream(partition)}")
            self.server.publish(step_subject(partition), data)

    def isolate(self, process: Process, for_s: float) -> None:
        """Isolate a process from the broker for `for_s`."""
        connection = process.connection
        if process.is_alive and connection is not None:
            self.faults[f"{process.role} isolated"] += 1
            self.trace.record(f"isolation of {process.name}, for {for_s:.3f} s")
            process.isolate()
            asyncio.get_running_loop().call_later(for_s, process.heal, connection)

    def pause(self, process: Process, for_s: float) -> None:
        """Stop a process for `for_s`, without breaking its connection. Its clocks keep running."""
        if process.is_alive and process.connection is not None:
            self.faults[f"{process.role} paused"] += 1
            self.trace.record(f"pause of {process.name}, for {for_s:.3f} s")
            process.connection.session.delay(self.now_s() + for_s)
            if self._rng.random() < 0.5:  # otherwise only its messages stall
                self._loop.pause(process.connection)
                self._loop.call_later(for_s, self._end_pause, process, process.connection)

    def lag(self, stream: str, for_s: float, rng: Random, *, is_deposed: bool) -> None:
        """Let the server that leads a replicated journal, or used to, fall behind for `for_s`."""
        if self.server.begin_lag(stream, rng, is_deposed=is_deposed):
            fault = DEPOSED_SERVER if is_deposed else SLOW_FLUSH
            self.cases[fault] += 1
            self.trace.record(f"{fault}: {stream}, for {for_s:.3f} s")
            self._loop.call_later(for_s, self.server.end_lag, stream)

    def jump_clock(self, by_s: float) -> None:
        """Step the wall clock of all machines."""
        self.faults["clock forward" if by_s > 0 else "clock back"] += 1
        self.trace.record(f"the clock jumps by {by_s:.3f} s")
        self._latest_before_jump_ms = self.latest_ms
        self.clock_skew_s += by_s
        self.jumped_forward_s += max(by_s, 0.0)

    def duplicate_frame(self, partition: int, rng: Random) -> None:
        """Append a duplicate of a frame in the journal, as a stale leader might."""
        stream = self.server.streams.get(journal_stream(partition))
        if stream is not None and stream.messages:
            self.faults["journal frame duplicated"] += 1
            self.trace.record(f"duplicate of an old frame in {stream.name}")
            self.server.publish(journal_subject(partition), rng.choice(stream.messages).data)

    def duplicate_steps(self, partition: int, rng: Random) -> None:
        """Queue a few earlier frames of steps, credits or acknowledgements again, out of order."""
        stream, subject = self.server.streams.get(queue_stream(partition)), step_subject(partition)
        if stream is None or self.is_server_down or stream.name in self.server.leaderless:
            return
        earlier = [message.data for message in stream.messages if message.subject == subject]
        for data in rng.sample(earlier, min(len(earlier), 5)):
            self.faults["frame of steps duplicated"] += 1
            self.trace.record(f"duplicate of an old frame in {stream.name}")
            self.server.publish(subject, data)

    def damage_file(self, rng: Random) -> None:
        """Corrupt an archive file and a writer's or reader's file; usually crash that process."""
        self.has_damaged_files = True
        self._damage_archive(self.location.path, rng)
        process = rng.choice((*self.writers, *self.readers))
        damaged = damage(process.settings.data_dir / "history", rng)
        if damaged is None:
            return
        how, file = damaged
        self.faults[f"file {how}"] += 1
        self.trace.record(f"{process.name}: {file.parent.name}/{file.name} is {how}")
        if rng.random() < 0.7:
            self.crash(process)

    # --- internals ---

    def _stall_only_reader(self, appended: Appended) -> None:
        """Sometimes let queries overtake frames, which share the reader's ordered connection."""
        if not self.has_only_reader or appended.stream != journal_stream(0):
            return
        connection = self.readers[0].connection
        if connection is not None and self._rng.random() < _STALL_SHARE:
            self.faults["only reader's consumer stalled"] += 1
            connection.stall_consumers(self._rng.choice(_STALLS_S))

    def _crash_anywhere(self, process: Process) -> None:
        next((each for each in self.machines if process in each.processes), self).crash(process)

    def _finalize(self) -> None:
        self.trace.record("the upgrade is finalized")
        self.cluster_version.active = RELEASE

    def _violate(self, message: str) -> None:
        self.on_violation(InvariantError(message))

    def _end_pause(self, process: Process, connection: object) -> None:
        if self._out.get(process) is not Outage.PAUSED:
            self._loop.resume(connection)

    def _named(self, name: str) -> str:
        """Return a name that nothing had before the latest split or restore."""
        return f"{name}-of-{self.timeline}" if self.server.generation > 1 else name

    def _backup_pairs(self, rng: Random) -> list[BackupProcess]:
        """Return two instances of the backup service, and two of each copier."""
        marks_dir = None if self._is_replicated else self.writers[0].settings.data_dir
        plan = choose_plan(rng, self._part_bytes, marks_dir, self.now_ms)
        count = self.slots.partition_count

        def create[Backup: BackupProcess](kind: type[Backup], name: str) -> Backup:
            process = kind(
                self._named(name),
                self.server,
                self.folder,
                rng,
                partition_count=count,
                archive=self.archive,
            )
            process.plan = plan
            return process

        processes: list[BackupProcess] = [create(ServiceProcess, f"b{letter}") for letter in "ab"]
        for number, letter in itertools.product(range(min(plan.copier_count, count)), "ab"):
            copier = create(CopierProcess, f"c{number}{letter}")
            copier.number = number
            processes.append(copier)
        return processes

    def _damage_archive(self, folder: Path, rng: Random) -> None:
        """Flip a bit in an archived part, which its parity repairs.

        No part is damaged twice, because a second flip could hit the parity that the first needs.
        """
        damaged = damage(folder, rng, ["flipped"], exclude=self._damaged_parts)
        if damaged is not None:
            how, file = damaged
            self._damaged_parts.add(file)
            self.faults[f"archived part {how}"] += 1
            self.trace.record(f"{file.relative_to(folder.parent)} is {how}")

    def _start(self, process: Process) -> None:
        is_kept_down = process in self._stopped or process in self._out
        if not process.is_alive and process in self.wanted and not is_kept_down:
            self.trace.record(f"start of {process.name}")
            try:
                process.start()
            except InvariantError as violation:
                self.on_violation(violation)
                return
            if self.is_server_down:
                process.isolate(arriving=0)

    def _start_later(self, process: Process) -> None:
        delay_s = 0.05 if self.network_model.is_over else self._rng.choice((0.02, 0.3, 2.0))
        asyncio.get_running_loop().call_later(delay_s, self._start, process)

    def _start_server(self) -> None:
        self.trace.record("the server is back")
        self.is_server_down = False
        for process in self.alive:
            assert process.connection is not None
            delay_s = 0.3 * self._rng.random()
            asyncio.get_running_loop().call_later(delay_s, process.heal, process.connection)

    def _note_end(self, process: Process, error: Exception | None) -> None:
        """Restart a process that has exited by itself, and check why it did."""
        self.trace.record(f"end of {process.name}: {error!r}")
        for cause in causes(error) if error else ():
            if isinstance(cause, FATAL_ERRORS) and self.may_be_replaced and _REPLACED in str(cause):
                self._stopped = [*self._stopped, process]
            elif isinstance(cause, FATAL_ERRORS):
                self._violate(f"{process.name} hit a fatal error: {cause}")
            elif not isinstance(cause, EXPECTED_ERRORS):
                self._check_injected(process, cause)
        self._start_later(process)

    def _note_abort(self, process: Process, error: Exception) -> None:
        self.trace.record(f"abort of {process.name}: {error!r}")
        self._check_injected(process, error)
        self.crash(process)

    def _check_injected(self, process: Process, error: Exception) -> None:
        """Report an unexpected exception that the seed didn't raise, or a restart would hide it."""
        if not injected_causes(error):
            path = "".join(traceback.format_exception(error))
            self._violate(f"{path}{process.name} stopped with a bug: {error!r}")

    def _pair(
        self, number: int, group: Sequence[int], folder: Path, rng: Random
    ) -> tuple[WriterProcess, WriterProcess]:
        """Return two processes that can lead the same partitions."""
        first, second = (
            WriterProcess(
                self._named(f"w{number}{letter}"),
                self.server,
                folder,
                rng,
                partition_count=self.slots.partition_count,
                archive=self.archive,
                snapshot_events=self._snapshot_events,
            )
            for letter in "ab"
        )
        for process in (first, second):
            process.all_partitions = frozenset(group)
            process.clock_rate = self._skews.choice(_CLOCK_RATES)
            process.cluster_version = self.cluster_version
            process.outbox_capacity = self.outbox_capacity
            process.wall_ns = partial(self._skewed_ns, self._skews.choice(_SKEWS_MS))
        return first, second

    def now_ms(self) -> int:
        """Return the machines' wall clock in Unix milliseconds."""
        return self._now_ns() // 1_000_000

    def _skewed_ms(self, skew_ms: int) -> int:
        return self.now_ms() + skew_ms

    def _skewed_ns(self, skew_ms: int) -> int:
        return self._now_ns() + skew_ms * 1_000_000

    def _now_ns(self) -> int:
        return self._start_ms * 1_000_000 + int((self.now_s() + self.clock_skew_s) * 1e9)

    def _note_truncated(self, stream: Stream) -> None:
        if stream is self.server.streams.get(stream.name):
            self.on_truncated(stream)

    def _note_stored(self, stream: Stream, message: StoredMessage) -> None:
        if not stream.subjects:
            return  # keys and leases move no money
        self.cases[OLD_QUEUE] += stream is not self.server.streams.get(stream.name)
        for writer in self.writers:
            for leader in writer.leaders:
                if journal_stream(leader.partition) == stream.name:
                    _note_old_ids(leader.machine.rules.outcomes, self.cases)
        self.announce(stream.name, message)

    def announce(self, stream: str, message: StoredMessage) -> None:
        """Pass a stored message to the listeners."""
        appended = Appended(stream, message, self.now_s())
        for listener in self.listeners:
            listener(appended)


def _layouts(partition_count: int) -> list[list[Sequence[int]]]:
    """Return ways to divide the partitions among writer processes."""
    partitions, half = range(partition_count), partition_count // 2
    return [
        [(*partitions, COORDINATOR)],
        [partitions[: half or 1], (*partitions[half or 1 :], COORDINATOR)],
        [partitions, (COORDINATOR,)],
        [(each,) for each in all_partitions(partition_count)],
    ]


def _groupings(partition_count: int) -> list[list[Sequence[int]]]:
    """Return what two groups may serve. They overlap during a move."""
    partitions, half = range(partition_count), partition_count // 2
    return [[partitions[:half], partitions[half:]], [partitions[: half + 1], partitions[half:]]]


def _note_death(writer: WriterProcess, cases: Counter[str]) -> None:
    """Count the stages in which a coordinator dies, and how each partition had recovered."""
    for led in writer.led:
        cases[RECOVERED] += led.snapshots.restored_sequence > 0
        cases[WHOLE_JOURNAL] += led.snapshots.restored_sequence == 0 and writer.starts > 1
    cases.update(deaths_of(writer))


def deaths_of(writer: WriterProcess) -> set[str]:
    """Return the cases that a crash would reach now: the stages of its coordinator's transfers."""
    return {
        death(each.coordination, each.phase.stage)
        for leader in writer.leaders
        if isinstance(leader.machine.rules, Coordinator)
        for each in leader.machine.rules.running.values()
    }


def _note_old_ids(outcomes: IdempotencyStore, cases: Counter[str]) -> None:
    """Count the last lookup if it found an idempotency key that is no longer in a memtable."""
    found = [name for name, record in outcomes.known.items() if record]
    new = outcomes.memtable.find(found) | outcomes.flushing.find(found)
    cases[OLD_ID] += len(new) < len(found)
