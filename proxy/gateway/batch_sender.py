"""Send batches to the writers, with backpressure so that single requests are not starved.

Transfers within a partition are sent as columnar batch frames. Cross-partition transfers, and
groups too small for a batch frame, are sent as frames of individual commands. Concurrent batches
share the in-flight capacity in FIFO order.
"""

import asyncio
from collections import defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from msgspec.structs import replace

from contracts.limits import BATCH_FRAME_TRANSFERS_MAX, RESEND_AFTER_MS
from contracts.messages.batches import Numbers, TransferBatch
from contracts.messages.commands import Transfer
from contracts.messages.frames import CommandFrame
from contracts.messages.results import BatchResult, Result
from contracts.rejections import PROVISIONAL
from contracts.slot_map import SlotMap
from proxy.gateway.batch_split import (
    FRAME_TRANSFERS_MAX,
    BatchOutcomes,
    Part,
    batch_frames_of,
    encoded,
    frames_of,
    groups_of,
)
from proxy.gateway.commands import Commands
from proxy.gateway.held import route_of
from proxy.requests.columns import Transfers

_BATCHED_IN_FLIGHT_MAX: Final = 2 * BATCH_FRAME_TRANSFERS_MAX
"""Transfers per partition that may be in flight in batch frames. A full frame takes the writer 20
ms, during which single requests wait.
"""

_INDIVIDUAL_IN_FLIGHT_MAX: Final = 4 * FRAME_TRANSFERS_MAX
"""Transfers that may be in flight as individual commands."""
_INDIVIDUAL: Final = -1
"""Key of the semaphore for individual commands, which all partitions share."""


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

    def release(self, count: int, _sent: asyncio.Task[None]) -> None:
        """Release capacity when the task that sends a part has finished."""
        self._in_use -= count
        self._has_changed.set()


class _SentPart(NamedTuple):
    indexes: Numbers
    """Indexes of the part's transfers in the request."""
    outcomes: BatchOutcomes
    """Outcomes of the whole request."""
    is_resolved: asyncio.Event
    numbers: list[int]
    """The first request number of each copy that was sent."""


class BatchSender:
    """Sends the batches of one proxy process."""

    def __init__(self, commands: Commands, slots: SlotMap) -> None:
        self._commands = commands
        self._slots = slots
        self._semaphores = defaultdict[int, _WeightedSemaphore](
            lambda: _WeightedSemaphore(_BATCHED_IN_FLIGHT_MAX)
        )
        """One semaphore per partition for batch frames, and one for individual commands."""
        self._semaphores[_INDIVIDUAL] = _WeightedSemaphore(_INDIVIDUAL_IN_FLIGHT_MAX)
        self._sent: dict[int, _SentPart] = {}
        """Parts that await results, keyed by their first request number."""
        self._timeouts: set[asyncio.Timeout] = set()
        """Timeouts of the requests in progress."""
        self._is_stopping = False

    async def submit(self, transfers: Transfers, wait_ms: int) -> BatchOutcomes:
        """Send transfers in order, and return the outcomes that are known within `wait_ms`."""
        outcomes = BatchOutcomes(len(transfers))
        if self._is_stopping or not transfers:
            return outcomes
        with suppress(TimeoutError):
            async with asyncio.timeout(wait_ms / 1_000) as limit:
                self._timeouts.add(limit)
                try:
                    await self._send_all(transfers, outcomes)
                finally:
                    self._timeouts.discard(limit)
        return outcomes

    def stop_waiting(self) -> None:
        """Time out all requests in progress, and send no new ones."""
        self._is_stopping = True
        for limit in self._timeouts:
            if not limit.expired():
                limit.reschedule(0)

    def receive(self, results: Iterable[Result | BatchResult]) -> None:
        """Record results: one per batch frame, or one per transfer for a command frame.

        A writer splits a batch frame that has a provisional rejection, which then also yields one
        result per transfer.
        """
        changed = set[int]()
        for result in results:
            if isinstance(result, BatchResult):
                if (sent := self._sent.get(result.first_number)) is not None:
                    sent.outcomes.record_batch(sent.indexes, result)
                    changed.add(result.first_number)
                continue
            for first, sent in self._sent.items():
                if first <= result.request_number < first + len(sent.indexes):
                    if result.rejection in PROVISIONAL and first != sent.numbers[-1]:
                        continue  # the newer copy may succeed
                    sent.outcomes.record(int(sent.indexes[result.request_number - first]), result)
                    changed.add(first)
        for first in changed:
            sent = self._sent[first]
            if sent.outcomes.are_known(sent.indexes):
                sent.is_resolved.set()

    async def _send_all(self, transfers: Transfers, outcomes: BatchOutcomes) -> None:
        sender_id = self._commands.proxy_id
        async with asyncio.TaskGroup() as groups:
            for partition, indexes, is_batch in groups_of(transfers, self._slots):
                parts: Iterator[Part] = frames_of(transfers, indexes, sender_id, self._is_admitted)
                semaphore = self._semaphores[_INDIVIDUAL]
                if is_batch:
                    if not self._is_admitted(transfers.command(indexes[0])):
                        continue
                    parts, semaphore = (
                        batch_frames_of(transfers, indexes, sender_id),
                        self._semaphores[partition],
                    )
                groups.create_task(self._send_parts(partition, parts, outcomes, semaphore))

    def _is_admitted(self, transfer: Transfer) -> bool:
        """Return whether a transfer passes admission control. If not, it stays pending."""
        admission = self._commands.admission
        return not admission or admission.reason(route_of(transfer, self._slots)) is None

    async def _send_parts(
        self,
        partition: int,
        parts: Iterator[Part],
        outcomes: BatchOutcomes,
        semaphore: _WeightedSemaphore,
    ) -> None:
        """Send the parts in order, each as soon as there is capacity."""
        async with asyncio.TaskGroup() as tasks:
            for indexes, frame in parts:
                await semaphore.acquire(len(indexes))
                sent = _SentPart(indexes, outcomes, asyncio.Event(), [])
                sending = tasks.create_task(self._send(partition, frame, sent))
                sending.add_done_callback(partial(semaphore.release, len(indexes)))

    async def _send(
        self, partition: int, frame: TransferBatch | CommandFrame, sent: _SentPart
    ) -> None:
        """Send a frame, and resend it until all of its outcomes are known."""
        commands, numbers = self._commands, sent.numbers
        try:
            while not sent.is_resolved.is_set():
                if numbers:
                    sent.outcomes.forget_provisional(sent.indexes)
                numbers.append(commands.reserve_numbers(len(sent.indexes)))
                self._sent[numbers[-1]] = sent
                data = encoded(replace(frame, first_number=numbers[-1]))
                await commands.send_batch(partition, data, is_resend=len(numbers) > 1)
                # Linear backoff: resends would slow down a writer that is already busy.
                resend_after_ms = len(numbers) * RESEND_AFTER_MS
                with suppress(TimeoutError):
                    async with asyncio.timeout(resend_after_ms / 1_000):
                        await sent.is_resolved.wait()
        finally:
            for first in numbers:
                del self._sent[first]
