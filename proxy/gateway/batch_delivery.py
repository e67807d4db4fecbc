"""Deliver the frames of batches to the writers, and resend them until their outcomes are known.

Backpressure keeps batches from starving single requests. Concurrent batches share the in-flight
capacity in FIFO order. A batch frame keeps its capacity until the writer has taken it, even if its
request ends first. Otherwise requests with a short wait could fill the queue that all share.
"""

import asyncio
from bisect import bisect_right
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Final

import numpy as np
from msgspec import Struct
from msgspec.structs import replace

from contracts.arrays import Numbers
from contracts.limits import BATCH_FRAME_TRANSFERS_MAX, RESEND_AFTER_MS
from contracts.messages.results import BatchResult, Result
from contracts.rejections import PROVISIONAL
from proxy.gateway.admission import Admission
from proxy.gateway.batch_split import (
    COMMAND_FRAME_TRANSFERS_MAX,
    BatchOutcomes,
    Frame,
    Lane,
    encoded,
)
from proxy.gateway.commands import Commands
from proxy.responses.timing import RoundTrip, Timing

_BATCHED_IN_FLIGHT_MAX: Final = 2 * BATCH_FRAME_TRANSFERS_MAX
"""Transfers that may be in flight to one partition's writer. A full frame takes it 20 ms, during
which single requests wait.
"""

_INDIVIDUAL_IN_FLIGHT_MAX: Final = 2 * COMMAND_FRAME_TRANSFERS_MAX
"""Transfers that may be in flight from one partition to another as individual commands. The limit
is per route, so that a partition without a leader can't use up the capacity of others (a bulkhead).
"""

_RESEND_AFTER_S: Final = RESEND_AFTER_MS / 1_000
_RESEND_AFTER_S_MAX: Final = 5 * _RESEND_AFTER_S
_DEFERRED_BACKOFF_S: Final = 0.05
"""First delay before deferred transfers are resent. It doubles while nothing is decided."""
_WINDOW_MIN: Final = 16
_WINDOW_PER_OUTCOME: Final = 8
"""A resend of deferred transfers carries only a window of the first ones: this many for each new
outcome, or half of the previous window if that is more. A frame whose transfers each wait for the
one before takes a round for each, and resending all of them would cost quadratic time.
"""


class ResendTimeout:
    """An adaptive retransmission timeout, as in TCP (RFC 6298), based on a decaying maximum.

    With a fixed timeout, an overloaded writer gets every frame twice, and never catches up.
    """

    def __init__(self) -> None:
        self.seconds = _RESEND_AFTER_S

    def observe(self, latency_s: float) -> None:
        """Adapt to the time that a frame took to get a result."""
        wanted_s = max(2 * latency_s, 0.95 * self.seconds, _RESEND_AFTER_S)
        self.seconds = min(wanted_s, _RESEND_AFTER_S_MAX)


class _WeightedSemaphore:
    """A FIFO weighted semaphore that limits the transfers in flight."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._in_use = 0
        self._fifo = asyncio.Lock()
        self._has_changed = asyncio.Event()

    async def acquire(self, count: int) -> None:
        """Wait for capacity for `count` transfers. An oversized request is admitted alone."""
        async with self._fifo:
            while self._in_use and self._in_use + count > self._size:
                self._has_changed.clear()
                await self._has_changed.wait()
            self._in_use += count

    def release(self, count: int) -> None:
        """Release capacity for `count` transfers."""
        self._in_use -= count
        self._has_changed.set()


class _Part(Struct):
    """The transfers of one frame, until all of them have outcomes."""

    rows: Numbers
    """Their indexes in the request."""
    outcomes: BatchOutcomes
    """Outcomes of the whole request."""
    semaphore: _WeightedSemaphore | None
    """Where the part holds capacity; None once the writer has taken it."""
    has_result: asyncio.Event
    round_trip: RoundTrip | None
    """Its timestamps, if the request is traced."""
    held_back: Numbers
    """The deferred transfers that the newest copy left out, because they are beyond its window."""
    numbers: list[int] = []
    """The first request number of each copy that was sent."""
    deferred: Numbers | None = None
    """The transfers of the newest copy that the writer did not decide, and those held back."""
    abandoned_until: asyncio.TimerHandle | None = None
    """If its request ended before any result, when it counts as lost."""

    def release(self) -> None:
        """Give back the part's capacity, unless that has been done."""
        if self.semaphore is not None:
            self.semaphore.release(len(self.rows))
            self.semaphore = None

    async def wait(self, until_s: float, is_over: Callable[[], bool]) -> None:
        """Wait for results until a condition holds, or until a time on the event loop's clock."""
        with suppress(TimeoutError):
            async with asyncio.timeout_at(until_s):
                while not is_over():
                    self.has_result.clear()
                    await self.has_result.wait()

    def pending(self) -> Numbers:
        """Return the transfers without an outcome."""
        return self.outcomes.pending(self.rows)

    def needs_action(self) -> bool:
        """Return whether the part is finished, or has transfers that must be resent."""
        return self.deferred is not None or self._are_only_pending(self.held_back)

    def is_stalled(self) -> bool:
        """Return whether no more results are due, because all that is pending was deferred."""
        assert self.deferred is not None
        return self._are_only_pending(self.deferred)

    def _are_only_pending(self, rows: Numbers) -> bool:
        return len(self.pending()) == len(self.outcomes.pending(rows))


class Delivery:
    """Delivers the batch transfers of one proxy process."""

    def __init__(self, commands: Commands) -> None:
        self._commands = commands
        self.sender_id: Final = commands.proxy_id
        self._loop = asyncio.get_running_loop()
        self._semaphores: dict[tuple[int, int | None], _WeightedSemaphore] = {}
        self._timeout = ResendTimeout()
        self._copies: dict[int, tuple[_Part, Numbers, float]] = {}
        """The part, transfers and send time of each frame, by its first request number."""
        self._first_numbers: list[int] = []
        """The keys of `_copies`, ascending."""

    @property
    def admission(self) -> Admission:
        """The routes that admit no transfers at present."""
        return self._commands.admission

    def receive(self, results: Iterable[Result | BatchResult]) -> None:
        """Record results: one or more per batch frame, or one per transfer for a command frame.

        A writer splits a batch frame that has a provisional rejection, which then also yields one
        result per transfer.
        """
        timed: dict[RoundTrip, tuple[_Part, int]] = {}
        for result in results:
            if isinstance(result, BatchResult):
                if (part := self._receive_batch(result)) and part.round_trip:
                    timed[part.round_trip] = part, result.first_number
            elif (part := self._receive_single(result)) and part.round_trip:
                timed[part.round_trip] = part, result.request_number
        for round_trip, (part, number) in timed.items():
            if not round_trip.result_us and not len(part.pending()):
                round_trip.result_received(number, self._commands.stage_times)

    def _receive_single(self, result: Result) -> _Part | None:
        at = bisect_right(self._first_numbers, result.request_number)
        if not at:
            return None
        first = self._first_numbers[at - 1]
        part, rows, _ = self._copies[first]
        if result.request_number - first >= len(rows):
            return None
        if part.abandoned_until is not None:
            self._forget(part)
            return None
        if result.rejection in PROVISIONAL and first != part.numbers[-1]:
            return None  # the newer copy may succeed
        part.outcomes.record(int(rows[result.request_number - first]), result)
        part.has_result.set()
        return part

    def _receive_batch(self, result: BatchResult) -> _Part | None:
        if result.first_number not in self._copies:
            return None
        part, rows, sent_at_s = self._copies[result.first_number]
        self._timeout.observe(self._loop.time() - sent_at_s)
        if part.abandoned_until is not None:
            self._forget(part)
            return None
        deferred = part.outcomes.record_batch(rows, result)
        deferred = np.concatenate([deferred, part.held_back])
        if len(deferred) and result.first_number == part.numbers[-1]:
            part.deferred = deferred
        part.release()  # transfers in the outbox wait for another partition, not for this writer
        part.has_result.set()
        return part

    async def send(self, lane: Lane, outcomes: BatchOutcomes, timing: Timing | None) -> None:
        """Send a lane's frames, each as soon as there is capacity, and await their outcomes."""
        route = lane.partition, lane.remote_partition
        if route not in self._semaphores:
            is_remote = lane.remote_partition is not None
            size = _INDIVIDUAL_IN_FLIGHT_MAX if is_remote else _BATCHED_IN_FLIGHT_MAX
            self._semaphores[route] = _WeightedSemaphore(size)
        semaphore = self._semaphores[route]
        async with asyncio.TaskGroup() as tasks:
            for rows, frame in lane.parts:
                await semaphore.acquire(len(rows))
                round_trip = timing.begin(lane.partition, len(rows)) if timing else None
                part = _Part(rows, outcomes, semaphore, asyncio.Event(), round_trip, rows[:0])
                task = tasks.create_task(self._deliver(lane, part, frame))
                task.add_done_callback(partial(self._end, lane, part))

    def _end(self, lane: Lane, part: _Part, _task: object) -> None:
        """Forget a part whose delivery has ended, unless its batch frame may still be queued."""
        is_sent = lane.remote_partition is None and bool(part.numbers)
        if is_sent and part.semaphore is not None and len(part.pending()) == len(part.rows):
            part.abandoned_until = self._loop.call_later(_RESEND_AFTER_S_MAX, self._forget, part)
        else:
            self._forget(part)

    def _forget(self, part: _Part) -> None:
        part.release()
        if part.abandoned_until is not None:
            part.abandoned_until.cancel()
        for first in part.numbers:
            del self._copies[first]
            del self._first_numbers[bisect_right(self._first_numbers, first) - 1]

    async def _deliver(self, lane: Lane, part: _Part, frame: Frame) -> None:
        """Send a frame, and resend its transfers until all of their outcomes are known.

        A resend is one frame, in the original order. It omits only transfers that have been decided
        or debited, or that follow all of its own, so it preserves the order that the first frame
        guaranteed. After a timeout it has all pending transfers, so none is held back for long.
        """
        rows, timeouts, backoff_s = part.rows, 0, _DEFERRED_BACKOFF_S
        pending_count, overdue_at_s, window = len(rows), 0.0, 2 * len(rows)
        while True:
            is_overdue = self._loop.time() >= overdue_at_s
            await self._send_copy(lane, part, rows, frame, is_resend=is_overdue and timeouts > 0)
            if is_overdue:
                # Linear backoff: resends would slow down a writer that is already busy.
                timeouts += 1
                overdue_at_s = self._loop.time() + timeouts * self._timeout.seconds
            await part.wait(overdue_at_s, part.needs_action)
            if part.deferred is not None:
                has_progress = len(part.pending()) < pending_count
                backoff_s = _DEFERRED_BACKOFF_S if has_progress else 2 * backoff_s
                await self._back_off(part, min(backoff_s, _RESEND_AFTER_S), pending_count)
            rows, part.held_back = part.pending(), rows[:0]
            progress, pending_count = pending_count - len(rows), len(rows)
            if not pending_count:
                return
            if lane.remote_partition is None and pending_count < len(part.rows):
                part.release()  # the writer has taken it; the rest may need another partition
            if part.deferred is None:
                overdue_at_s = 0.0
            elif self._loop.time() < overdue_at_s:
                window = max(window // 2, _WINDOW_PER_OUTCOME * progress, _WINDOW_MIN)
                if len(deferred := part.outcomes.pending(part.deferred)):
                    rows, part.held_back = deferred[:window], deferred[window:]
            frame = lane.frame_of(rows)

    async def _back_off(self, part: _Part, backoff_s: float, pending_before: int) -> None:
        """Wait before deferred transfers are resent, unless all that they can wait for is over."""
        await part.wait(
            self._loop.time() + backoff_s,
            lambda: len(part.pending()) < pending_before and part.is_stalled(),
        )

    async def _send_copy(
        self, lane: Lane, part: _Part, rows: Numbers, frame: Frame, *, is_resend: bool
    ) -> None:
        first = self._commands.reserve_numbers(len(rows))
        part.numbers.append(first)
        part.deferred = None
        self._copies[first] = part, rows, self._loop.time()
        self._first_numbers.append(first)
        data = encoded(replace(frame, first_number=first))
        if part.round_trip:
            part.round_trip.sent(first)
        await self._commands.send_batch(lane.partition, data, is_resend=is_resend)
