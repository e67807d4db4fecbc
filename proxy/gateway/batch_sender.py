"""Send the transfers of bulk requests, and leave room for single requests.

Transfers within a partition are sent as lists. Transfers between partitions are sent as frames of
single commands, and so are transfers that are too few for a list. Bulk requests take turns.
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

_LISTED_MAX: Final = 2 * BATCH_FRAME_TRANSFERS_MAX
"""Transfers of one partition that are in flight in lists. A writer takes 20 ms for a full list, and
single requests wait meanwhile."""

_SINGLY_MAX: Final = 4 * FRAME_TRANSFERS_MAX
"""Transfers that are in flight as single commands."""
_SINGLY: Final = -1
"""Key of their room, which all partitions share."""


class _Room:
    """Room for transfers in flight. Requests get it in turns."""

    def __init__(self, size: int) -> None:
        self._size = size
        self._taken = 0
        self._turns = asyncio.Lock()
        self._has_changed = asyncio.Event()

    async def acquire(self, count: int) -> None:
        """Wait until there is room for `count` transfers. If that is too many, send them alone."""
        async with self._turns:
            while self._taken and self._taken + count > self._size:
                self._has_changed.clear()
                await self._has_changed.wait()
            self._taken += count

    def release(self, count: int, _sent: asyncio.Task[None]) -> None:
        """Give room back after a part was sent and answered."""
        self._taken -= count
        self._has_changed.set()


class _SentPart(NamedTuple):
    places: Numbers
    """Places of its transfers in the request."""
    outcomes: BatchOutcomes
    """Outcomes of the whole request."""
    is_answered: asyncio.Event
    numbers: list[int]
    """The first request number of each copy that was sent."""


class BatchSender:
    """The bulk requests of one proxy process."""

    def __init__(self, commands: Commands, slots: SlotMap) -> None:
        self._commands = commands
        self._slots = slots
        self._room = defaultdict[int, _Room](lambda: _Room(_LISTED_MAX))
        """For lists of each partition, and for single commands."""
        self._room[_SINGLY] = _Room(_SINGLY_MAX)
        self._sent: dict[int, _SentPart] = {}
        """Lists and frames without an answer, by the number of their first transfer."""
        self._limits: set[asyncio.Timeout] = set()
        """The time limits of the requests under way."""
        self._is_stopping = False

    async def submit(self, transfers: Transfers, wait_ms: int) -> BatchOutcomes:
        """Send transfers in their order, and return the outcomes that are known within wait_ms."""
        outcomes = BatchOutcomes(len(transfers))
        if self._is_stopping or not transfers:
            return outcomes
        with suppress(TimeoutError):
            async with asyncio.timeout(wait_ms / 1_000) as limit:
                self._limits.add(limit)
                try:
                    await self._send_all(transfers, outcomes)
                finally:
                    self._limits.discard(limit)
        return outcomes

    def stop_waiting(self) -> None:
        """End all requests as if their time were up, and reject further ones."""
        self._is_stopping = True
        for limit in self._limits:
            if not limit.expired():
                limit.reschedule(0)

    def receive(self, results: Iterable[Result | BatchResult]) -> None:
        """Note results. A list gets one, unless its writer has split it, and a frame gets many.

        A writer splits every list that has a provisional rejection.
        """
        changed = set[int]()
        for result in results:
            if isinstance(result, BatchResult):
                if (sent := self._sent.get(result.first_number)) is not None:
                    sent.outcomes.note_batch(sent.places, result)
                    changed.add(result.first_number)
                continue
            for first, sent in self._sent.items():
                if first <= result.request_number < first + len(sent.places):
                    if result.rejection in PROVISIONAL and first != sent.numbers[-1]:
                        continue  # the newer copy may succeed
                    sent.outcomes.note(int(sent.places[result.request_number - first]), result)
                    changed.add(first)
        for first in changed:
            sent = self._sent[first]
            if sent.outcomes.are_known(sent.places):
                sent.is_answered.set()

    async def _send_all(self, transfers: Transfers, outcomes: BatchOutcomes) -> None:
        sender_id = self._commands.proxy_id
        async with asyncio.TaskGroup() as groups:
            for partition, places, is_batch in groups_of(transfers, self._slots):
                parts: Iterator[Part] = frames_of(transfers, places, sender_id, self._is_open)
                room = self._room[_SINGLY]
                if is_batch:
                    if not self._is_open(transfers.command(places[0])):
                        continue
                    parts, room = (
                        batch_frames_of(transfers, places, sender_id),
                        self._room[partition],
                    )
                groups.create_task(self._send_parts(partition, parts, outcomes, room))

    def _is_open(self, transfer: Transfer) -> bool:
        """Return whether the writers can take a transfer. Otherwise its outcome stays unknown."""
        closed = self._commands.closed
        return not closed or closed.reason(route_of(transfer, self._slots)) is None

    async def _send_parts(
        self, partition: int, parts: Iterator[Part], outcomes: BatchOutcomes, room: _Room
    ) -> None:
        """Send one part after the other, each as soon as there is room."""
        async with asyncio.TaskGroup() as tasks:
            for places, frame in parts:
                await room.acquire(len(places))
                sent = _SentPart(places, outcomes, asyncio.Event(), [])
                sending = tasks.create_task(self._send(partition, frame, sent))
                sending.add_done_callback(partial(room.release, len(places)))

    async def _send(
        self, partition: int, frame: TransferBatch | CommandFrame, sent: _SentPart
    ) -> None:
        """Send transfers, and send them again until all of their outcomes are known."""
        commands, numbers = self._commands, sent.numbers
        try:
            while not sent.is_answered.is_set():
                if numbers:
                    sent.outcomes.forget_provisional(sent.places)
                numbers.append(commands.reserve_numbers(len(sent.places)))
                self._sent[numbers[-1]] = sent
                data = encoded(replace(frame, first_number=numbers[-1]))
                await commands.send_batch(partition, data, is_resend=len(numbers) > 1)
                # Each pause is longer, because repeats would make a busy writer slower.
                resend_after_ms = len(numbers) * RESEND_AFTER_MS
                with suppress(TimeoutError):
                    async with asyncio.timeout(resend_after_ms / 1_000):
                        await sent.is_answered.wait()
        finally:
            for first in numbers:
                del self._sent[first]
