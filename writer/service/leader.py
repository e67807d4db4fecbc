"""The leader of a partition: a loop that decides a group of messages and makes its events durable.

    queue ─▶ group ─▶ decide ─▶ append ─▶ acknowledged ─▶ witness ─▶ steps to other partitions
                                  │
                                  └─▶ rejected, unknown, disconnected: the epoch is over

One frame is in flight at a time, and the machine is ahead of the journal by that frame. If the
mandate is withdrawn, the loop ends between two frames.
"""

import asyncio
import logging
from collections import deque
from typing import Final

from contracts.limits import TICK_MS
from contracts.messages.frames import StepFrame
from contracts.messages.steps import Tick
from contracts.partitions import partition_title
from contracts.subjects import journal_subject, queue_stream
from infra.broker.port import BrokerError, Consumer, FatalBrokerError, StoredMessage
from infra.runtime.waiting import let_more_arrive
from infra.storage.checked_file import CorruptFileError
from writer.core.machine import Decision, Machine, Position, QueuedBatch, QueuedFrame
from writer.core.rules import Outgoing
from writer.service.queue import Queued, next_group, parts_of, queued_frame, queued_frames
from writer.service.shared import PartitionContext

_log = logging.getLogger(__name__)

_GATHERED_FRAMES_MAX: Final = 1_024
_GATHERED_BATCHES_MAX: Final = 8
"""A list of transfers takes some megabytes."""


class Leader:
    """Writes one partition's journal for one epoch: `begin`, `run` if that succeeds, `end`."""

    def __init__(self, context: PartitionContext, machine: Machine, journal_sequence: int) -> None:
        """Lead with a machine that has replayed the journal up to journal_sequence, its end."""
        self.partition = context.partition
        self.machine = machine
        """Ahead of the journal by the frame in flight."""
        self.journal_sequence = journal_sequence
        """Stream sequence of the last durable frame."""
        self.durable = machine.tip
        """The tip of the journal after that frame."""
        self._shared = context.shared
        self._broker = context.shared.broker
        self._steps = context.shared.steps
        self._leadership = context.leadership
        self._high_water_mark = context.high_water_mark
        self._snapshots = context.snapshots
        self._queue: Consumer | None = None
        self._gathered: deque[Queued] = deque()
        """Frames from the queue and from other partitions of this process. After each list, those that
        are no lists come first."""
        self._is_withdrawn = False
        self._woken = asyncio.Event()
        """Set when a frame was gathered, a tick is due, or the mandate was withdrawn."""
        self._taken = asyncio.Event()
        """Set when a group was taken from the gathered frames."""
        self._is_tick_due = False

    @property
    def epoch(self) -> int:
        """The epoch that this leader opened."""
        return self.machine.tip.epoch

    @property
    def in_flight(self) -> int:
        """Number of frames that are not durable yet: 0 or 1."""
        return int(self.machine.tip != self.durable)

    # --- begin and end ---

    async def begin(self) -> bool:
        """Open an epoch. Return False if the mandate was withdrawn before."""
        machine, shared = self.machine, self._shared
        self._leadership.on_withdrawn = self._finish
        # Before the epoch: a leader that can't read its queue must leave no trace in the journal.
        self._queue = await self._follow_queue(machine.position)
        if self._is_withdrawn:
            return False  # an epoch would depose the new leader for nothing
        shared.clock.note_journal(machine.tip.at_ms)
        opened = machine.open_epoch(shared.writer_id, shared.fresh_key(), shared.clock.now_ms())
        assert opened.data is not None, "an epoch is an event"
        self._note_durable(opened, await (await self._append(opened.data)))
        self._leadership.epoch = self.epoch
        self._steps.send(opened.outgoing)
        _log.info(
            "%s: epoch %s opened at sequence %s, %s transfers unfinished",
            partition_title(self.partition),
            self.epoch,
            machine.tip.sequence,
            machine.rules.unfinished_count,
        )
        return True

    async def run(self) -> None:
        """Write until the mandate is withdrawn. If a fault ends the epoch earlier, raise it.

        This can't be a TaskGroup. In Python 3.11 a group forgets that it was cancelled if a task
        fails in the same turn, and the process would go on writing.
        """
        self._steps.local[self.partition] = self._arrive
        works = (self._gather_queued(), self._write(), self._let_time_pass())
        _, writing, *_ = tasks = [asyncio.create_task(work) for work in works]
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
        finally:
            is_finished = writing.done()
            for task in tasks:
                task.cancel()
            ended = await asyncio.gather(*tasks, return_exceptions=True)
        faults = [each for each in ended if isinstance(each, Exception)]
        if is_finished and not faults:
            return
        # A bug or a rejection matters more than a broken connection.
        raise min(faults, key=_is_curable, default=BrokerError("the queue is no longer read"))

    async def end(self) -> None:
        """Stop reading the queue and taking steps. The senders of undecided steps ask again."""
        self._steps.local.pop(self.partition, None)
        if self._queue is not None:
            await self._queue.close()

    def _finish(self) -> None:
        """Write no further frame, because the mandate is withdrawn."""
        self._is_withdrawn = True
        self._woken.set()

    # --- the queue ---

    async def _follow_queue(self, position: Position) -> Consumer:
        stream = queue_stream(self.partition)
        await self._broker.restore_queue(stream)
        after = await self._last_taken(position)
        return await self._broker.follow(stream, after=after, may_rewind=True)

    async def _last_taken(self, position: Position) -> StoredMessage | None:
        """Return the queue's message that the journal names last, None if the queue lost it."""
        message = await self._broker.stored_message(queue_stream(self.partition), position.sequence)
        if message is None:
            return None
        queued = queued_frame(self.partition, message)
        if queued is None:
            return None
        # The journal may name a part of a list, or a frame that was decided before earlier lists.
        # Senders repeat the others.
        parts = parts_of(queued) if isinstance(queued, QueuedBatch) else [queued]
        names = [(part.frame.sender_id, part.frame.first_number) for part in parts]
        return message if (position.sender_id, position.first_number) in names else None

    async def _gather_queued(self) -> None:
        assert self._queue is not None, "it has begun"
        async for messages in self._queue:
            needs_callers = self._shared.needs_callers
            frames = list(queued_frames(self.partition, messages, needs_callers=needs_callers))
            self._gathered.extend(frames)
            if frames:
                self._woken.set()
            while self._has_plenty():
                self._taken.clear()
                await self._taken.wait()

    def _has_plenty(self) -> bool:
        """Return whether enough is gathered. The queue waits then."""
        batches = sum(map(_is_batch, self._gathered))
        return len(self._gathered) > _GATHERED_FRAMES_MAX or batches > _GATHERED_BATCHES_MAX

    def _arrive(self, frame: StepFrame) -> None:
        """Gather steps that another partition of this process sent."""
        self._gathered.append(QueuedFrame(0, frame))
        self._woken.set()

    async def _let_time_pass(self) -> None:
        """Send ticks while the partition waits for others, because the rules have no clock."""
        while True:
            await asyncio.sleep(TICK_MS / 1_000)  # noqa: TID251  # the timer that the rules lack
            if self.machine.rules.unfinished_count and self._broker.is_connected:
                self._is_tick_due = True
                self._woken.set()

    # --- the hot path ---

    async def _write(self) -> None:
        """Decide one group after the other, each once the events before it are durable."""
        while group := await self._next_group():
            decision = self._decide(group)
            if decision.data is not None:
                # Nothing else is awaited in between, so frames have the order of the decisions.
                acknowledged = await self._append(decision.data)
                self._shared.turns.sent(acknowledged)
                self._note_durable(decision, await acknowledged)
                self._snapshots.take_if_due(self.machine, self.journal_sequence)
            self._steps.send(decision.outgoing)
            await let_more_arrive()
            # Single requests don't wait for further lists, or for the rest of a split one.
            if isinstance(group, QueuedBatch) or group[0].is_part:
                self._gathered = deque(sorted(self._gathered, key=_is_batch_or_part))

    def _decide(self, group: list[QueuedFrame] | QueuedBatch) -> Decision:
        """Decide a group. Nothing is awaited, so no id moves to a file after it was looked up."""
        machine, now_ms = self.machine, self._shared.clock.now_ms()
        if isinstance(group, QueuedBatch):
            batch = machine.batch(group, now_ms)
            stored = self._snapshots.find(batch.records["name"])
            decision = machine.decide_batch(group, batch, stored)
            if decision is not None:
                return decision
            first, *rest = parts_of(group)
            group = [first]
            self._gathered.extendleft(reversed(rest))
        names = machine.names(group)
        return machine.decide(
            group, now_ms, {**dict.fromkeys(names, b""), **self._snapshots.find(names)}
        )

    async def _next_group(self) -> list[QueuedFrame] | QueuedBatch:
        """Wait for messages, and return all that fit into a frame; none if the epoch is over."""
        while not self._is_withdrawn:
            if self._is_tick_due:  # only one after a stall, however long that was
                self._is_tick_due = False
                self._steps.send([Outgoing(self.partition, Tick(self.epoch))])
            if self._gathered:
                await self._shared.turns.join()
                group = next_group(self._gathered)
                self._taken.set()
                return group
            self._woken.clear()
            await self._woken.wait()
        return []

    async def _append(self, data: bytes) -> asyncio.Future[int]:
        return await self._broker.append(
            journal_subject(self.partition), data, expected_last_sequence=self.journal_sequence
        )

    def _note_durable(self, decision: Decision, stream_sequence: int) -> None:
        """Note that a frame is durable. Raise BrokerError if another message came before it."""
        if stream_sequence != self.journal_sequence + 1:
            raise BrokerError(f"another message was stored before {stream_sequence}")
        self.journal_sequence = stream_sequence
        self.durable = decision.tip
        self._high_water_mark.record(decision.tip.sequence, decision.tip.hash, stream_sequence)


def _is_batch(queued: Queued) -> bool:
    return isinstance(queued, QueuedBatch)


def _is_batch_or_part(queued: Queued) -> bool:
    return isinstance(queued, QueuedBatch) or queued.is_part


def _is_curable(error: BaseException) -> bool:
    return isinstance(error, BrokerError | CorruptFileError) and not isinstance(
        error, FatalBrokerError
    )
