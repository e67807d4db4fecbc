"""The fault schedule of one run, drawn from its seed.

Some faults are injected at random times and others right after a message is stored, so a process
can crash between any two steps of a transfer. The stages of a commit protocol are too short to hit
by chance, so the coordinator also crashes as soon as a transfer is in one of some chosen stages.
Batches are rare, so a writer often crashes just as it journals one in narrow columns.
Calm runs delay one try until the coordinator has timed out and the payee has cancelled it.
"""

import asyncio
from collections.abc import Callable, Sequence
from random import Random
from typing import Final

from contracts.coordination import Coordination
from contracts.limits import RESERVATION_MS, STEP_RESPONSE_TICKS_MAX, TICK_MS
from contracts.messages.events import CoordinationBegun, Event, StepTaken
from contracts.messages.frames import EventFrame, decode_events
from contracts.partitions import COORDINATOR, all_partitions
from contracts.protocols import ABORTING_STEPS
from contracts.subjects import JOURNAL_STREAM_PREFIX, journal_stream, queue_stream
from simulation.audit.journals import NARROW_ENCODING
from simulation.cases import DEATHS, NARROW_BATCH, TIMED_OUT, killed
from simulation.processes import Process, WriterProcess
from simulation.world import Appended, World, deaths_of

_OUTAGE_S: Final = (0.05, 0.5, 3.0, 9.0)
_LAG_S: Final = (0.06, 0.5, 3.0)
_BLIP_S: Final = 0.1
_BEYOND_TIMEOUT_S: Final = 1.5 * STEP_RESPONSE_TICKS_MAX * TICK_MS / 1_000
_PAUSE_S: Final = (0.3, 2.0, 6.0, 9.0)
_BEYOND_RESERVATION_S: Final = 1.2 * RESERVATION_MS / 1_000
_JUMP_S: Final = (-3_600.0, -20.0, -0.5, 0.5, 4.0, 40.0)
_NARROW_CRASH_SHARE: Final = 0.5
_STOP_SHARE: Final = 0.4
_WITH_TRIES: Final = (Coordination.TCC, Coordination.TWO_PHASE_COMMIT)


class FaultSchedule:
    """Injects faults until the run's quiet phase begins."""

    def __init__(self, world: World, rng: Random) -> None:
        self._world = world
        self._rng = rng
        self._per_s = rng.choice((0.0, 0.1, 0.4, 1.0))
        """Mean number of timed faults per second."""
        self._per_message = rng.choice((0.0, 0.005, 0.02, 0.05))
        """Probability of a fault after each stored message."""
        self._lags = rng.choice((0.0, 0.01, 0.05, 0.1))
        """Probability that a journal's server falls behind after each frame."""
        self._kinds: list[tuple[int, Callable[[], None]]] = [
            (6, self._end_writer),
            (2, self._end_reader),
            (2, self._end_proxy),
            (3, self._isolate),
            (2, self._pause),
            (4, self._depose),
            (2, self._crash_server),
            (2, self._lose_queue_leader),
            (3, self._lose_queue_server),
            (2, self._jump_clock),
            (1, self._duplicate_frame),
            (2, self._duplicate_steps),
            (3, self._damage_file),
        ]
        self._deaths = set(rng.sample(DEATHS, len(DEATHS) // 2) if self._per_s else ())
        """The stages in which the coordinator is to die, once each."""
        self.wants_timeout = not self._per_s
        """In a calm run, the coordinator lives long enough to time out."""
        self.delay_ends_at_s = 0.0
        """When the delayed try's queue has a leader again; 0 until a try is delayed."""
        self.healed_at_s = 0.0
        """When the last outage that has begun so far ends, by the event loop's clock."""
        self._is_over = False
        world.listeners.append(self._after_message)

    async def run(self, for_s: float) -> None:
        """Inject faults for `for_s`. Afterwards all processes recover and stay up.

        Only the delay of a calm run's try can begin later.
        """
        loop = asyncio.get_running_loop()
        end_s = loop.time() + for_s
        self._is_over = self._world.network_model.is_over = False
        while self._per_s and loop.time() < end_s:
            await asyncio.sleep(self._rng.expovariate(self._per_s))
            self._inject_fault()
        await asyncio.sleep(max(0.0, end_s - loop.time()))
        self._is_over = True
        self._world.network_model.is_over = True
        self._world.trace.record("the faults are over")

    def _inject_fault(self) -> None:
        weights = [weight for weight, _ in self._kinds]
        _, kind = self._rng.choices(self._kinds, weights)[0]
        kind()

    def _crash_coordinator(self) -> None:
        """Crash the coordinator if it has a transfer in a stage in which it has yet to die."""
        for writer in self._world.writers:
            if any(not self._world.cases[case] for case in deaths_of(writer) & self._deaths):
                self._world.crash(writer)

    def _crash_leader(self, journal: str) -> None:
        """Crash the writer that has just stored a narrow batch, before it is told so."""
        for writer in self._world.active_writers:
            if any(journal_stream(each.partition) == journal for each in writer.leaders):
                self._world.cases[killed(NARROW_BATCH)] += 1
                self._world.crash(writer)

    def _delay_try(self, appended: Appended) -> None:
        """Keep back the first try that has to pass through a queue."""
        for event in _events(appended):
            if isinstance(event, CoordinationBegun) and event.coordination in _WITH_TRIES:
                partition = self._world.slots.partition_of(event.to_account_id)
                alive = (writer for writer in self._world.writers if writer.is_alive)
                led = ({leader.partition for leader in writer.leaders} for writer in alive)
                if self.wants_timeout and not any({partition, COORDINATOR} <= at for at in led):
                    self.wants_timeout = False
                    self.delay_ends_at_s = self._world.now_s() + _BEYOND_TIMEOUT_S
                    self._world.delay_steps(partition, self._outage(_BEYOND_TIMEOUT_S))

    def _release_try(self, appended: Appended) -> None:
        """Let a delayed try arrive after its cancel."""
        for event in _events(appended):
            if isinstance(event, StepTaken) and event.step in ABORTING_STEPS:
                partition = self._world.slots.partition_of(event.to_account_id)
                if queue_stream(partition) not in self._world.server.leaderless:
                    asyncio.get_running_loop().call_soon(self._world.release_steps, partition)

    def _after_message(self, appended: Appended) -> None:
        if self._world.server.first_lost and appended.stream.startswith(JOURNAL_STREAM_PREFIX):
            self._release_try(appended)
        if self.wants_timeout and appended.stream == journal_stream(COORDINATOR):
            self._delay_try(appended)
        if not self._is_over and appended.stream == journal_stream(COORDINATOR):
            asyncio.get_running_loop().call_soon(self._crash_coordinator)
        is_timing_out = self._world.server.first_lost and not self._world.cases[TIMED_OUT]
        if not (self._is_over or is_timing_out):
            self._inject_fault_after(appended)

    def _inject_fault_after(self, appended: Appended) -> None:
        is_narrow_batch = appended.message.data[:1] == bytes([NARROW_ENCODING])
        if is_narrow_batch and self._per_s and self._rng.random() < _NARROW_CRASH_SHARE:
            asyncio.get_running_loop().call_soon(self._crash_leader, appended.stream)
        if appended.stream.startswith(JOURNAL_STREAM_PREFIX) and self._rng.random() < self._lags:
            asyncio.get_running_loop().call_soon(self._lag, appended.stream)
        if self._rng.random() >= self._per_message:
            return
        kind = self._rng.random()
        if kind < 0.1:
            self._world.jump_clock(_BEYOND_RESERVATION_S)
            return
        if kind < 0.3:  # while it is busy, so that some of its frames are in flight
            self._depose(self._busiest_writer())
            return
        if kind < 0.45:  # just long enough to lose a few credits, but not the ones after them
            self._world.lose_queue_leader(
                self._rng.randrange(self._world.slots.partition_count), _BLIP_S
            )
            return
        process: Process = self._writer()
        if not appended.stream.startswith(JOURNAL_STREAM_PREFIX) or self._rng.random() < 0.3:
            process = self._rng.choice(self._world.payment_processes)
        # Let the broker finish first. Sometimes the process still receives the acknowledgement.
        later_s = self._rng.choice((0.0, 0.0, 0.001, 0.02))
        asyncio.get_running_loop().call_later(later_s, self._end, process)

    # --- fault kinds ---

    def _end(self, process: Process) -> None:
        """Kill a process, or ask it to stop."""
        if self._rng.random() < _STOP_SHARE:
            self._world.stop(process)
        else:
            self._world.crash(process)

    def _end_writer(self) -> None:
        self._end(self._rng.choice(self._world.active_writers))

    def _end_reader(self) -> None:
        self._end(self._rng.choice(self._world.readers))

    def _end_proxy(self) -> None:
        self._end(self._rng.choice(self._world.proxies))

    def _crash_server(self) -> None:
        self._world.crash_server(self._rng.choice((0.1, 1.0, 4.0)))

    def _lose_queue_leader(self) -> None:
        partition = self._rng.choice(all_partitions(self._world.slots.partition_count))
        self._world.lose_queue_leader(partition, self._length_s(_OUTAGE_S))

    def _lose_queue_server(self) -> None:
        """Sometimes the leader is deposed too, and stays attached to the old copy of the queue."""
        partition = self._rng.choice(all_partitions(self._world.slots.partition_count))
        is_paused = self._rng.random() < 0.5
        self._world.lose_queue_server(partition, self._length_s(_OUTAGE_S), is_paused=is_paused)
        for writer in self._world.active_writers:
            is_leader = any(leader.partition == partition for leader in writer.leaders)
            if is_leader and self._rng.random() < 0.3:
                self._depose(writer)

    def _lag(self, stream: str) -> None:
        is_deposed = self._rng.random() < 0.5
        self._world.lag(stream, self._length_s(_LAG_S), self._rng, is_deposed=is_deposed)

    def _isolate(self) -> None:
        self._world.isolate(
            self._rng.choice(self._world.payment_processes), self._length_s(_OUTAGE_S)
        )

    def _pause(self) -> None:
        self._world.pause(self._rng.choice(self._world.payment_processes), self._length_s(_PAUSE_S))

    def _depose(self, writer: WriterProcess | None = None) -> None:
        """Pause or isolate a writer, and start a rival in the meantime."""
        writer = writer or self._writer()
        outage_s = self._length_s(_PAUSE_S)
        if self._rng.random() < 0.8:
            self._world.pause(writer, outage_s)
        else:
            self._world.isolate(writer, outage_s)
        loop = asyncio.get_running_loop()
        loop.call_later(self._rng.random() * outage_s, self._world.start_peer, writer)

    def _busiest_writer(self) -> WriterProcess:
        """Return the writer with the most frames in flight."""
        return max(
            self._world.active_writers,
            key=lambda writer: any(each.machine.tip != each.durable for each in writer.leaders),
        )

    def _writer(self) -> WriterProcess:
        return self._rng.choice(self._world.active_writers)

    def _jump_clock(self) -> None:
        self._world.jump_clock(self._rng.choice(_JUMP_S))

    def _duplicate_frame(self) -> None:
        partition = self._rng.choice(all_partitions(self._world.slots.partition_count))
        self._world.duplicate_frame(partition, self._rng)

    def _duplicate_steps(self) -> None:
        self._world.duplicate_steps(
            self._rng.randrange(self._world.slots.partition_count), self._rng
        )

    def _damage_file(self) -> None:
        self._world.damage_file(self._rng)

    def _length_s(self, lengths: tuple[float, ...]) -> float:
        return self._outage(self._rng.choice(lengths) * (0.5 + self._rng.random()))

    def _outage(self, for_s: float) -> float:
        """Note that an outage begins, and return its length."""
        self.healed_at_s = max(self.healed_at_s, self._world.now_s() + for_s)
        return for_s


def _events(appended: Appended) -> Sequence[Event]:
    """Return the events of a journal's message, unless it is a batch."""
    frame = decode_events(appended.message.data)
    return frame.events if isinstance(frame, EventFrame) else ()
