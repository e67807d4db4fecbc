"""Keeps the machine of a partition at the end of its journal, so that this process can lead at once.

The machine is made from a snapshot and the journal. The hash chain must lead to the newest frame
that this process has witnessed.
"""

import asyncio
import logging
from collections.abc import Coroutine
from functools import partial
from typing import Any, Final

from contracts.partitions import partition_title
from contracts.subjects import journal_stream
from infra.broker.port import BrokerError, Consumer, StoredMessage
from infra.broker.verifier import ChainVerifier
from infra.runtime.journal_check import check_journal, journal_end
from infra.runtime.waiting import Progress, first_of, progress_bar
from writer.core.machine import Machine
from writer.service.shared import PartitionContext

_log = logging.getLogger(__name__)

_NEW_S: Final = 10.0
"""For this long after the journal was read, other writers are preferred. Otherwise a writer that
always fails would get the partition again at once, and each time replace a leader that works."""

STANDSTILL_S_MAX: Final = 5.0
"""Longest time without a message while the journal has more. Then a new attempt is made."""


class Standby:
    """Follows one partition's journal until there is a mandate to lead it."""

    def __init__(self, context: PartitionContext) -> None:
        self._broker = context.shared.broker
        self._partition = context.partition
        self._name = partition_title(context.partition)
        self._fresh = partial(Machine, context.partition, context.shared.slots)
        self._high_water_mark = context.high_water_mark
        self._snapshots = context.snapshots
        self._leadership = context.leadership
        self._position = Progress(0)
        """Stream sequence of the last message replayed."""

    async def until_leadership(self) -> tuple[Machine, int]:
        """Replay the journal and follow it until there is a mandate.

        Return the machine at the journal's end, and the stream sequence of the last message.
        """
        self._leadership.note(is_ready=False, is_new=True)
        mark, what = self._high_water_mark.newest, "this writer's witness file"
        await check_journal(self._broker, self._partition, mark, what)
        machine, last = await self._snapshots.restore(self._fresh)
        self._position = Progress(last.sequence if last else 0)
        end = await self._end_now()
        chain = ChainVerifier(self._partition, machine.tip, end=end, mark=mark, on_skip=self._skip)
        consumer = await self._broker.follow(journal_stream(self._partition), after=last)
        replaying = asyncio.create_task(self._replay_all(machine, chain, consumer))
        try:
            await self._reach(end, replaying)
            machine.rules.check()
            self._leadership.note(is_ready=True, is_new=True)
            await _unless_ended(replaying, self._leadership.granted.wait(), timeout_s=_NEW_S)
            self._leadership.note(is_ready=True, is_new=False)
            await _unless_ended(replaying, self._leadership.granted.wait())
            await self._reach(await self._end_now(), replaying)
        finally:
            self._leadership.note(is_ready=False, is_new=False)
            replaying.cancel()
            await asyncio.gather(replaying, return_exceptions=True)
            await consumer.close()
        return machine, self._position.reached

    async def _replay_all(self, machine: Machine, chain: ChainVerifier, consumer: Consumer) -> None:
        async for messages in consumer:
            for message in messages:
                for tip, frame, stored in chain.verify(message):
                    await asyncio.sleep(0)  # noqa: TID251  # partitions that are led here go first
                    machine.apply(frame, tip)
                    self._high_water_mark.record(tip.sequence, tip.hash, stored.sequence)
                    self._snapshots.take_if_due(machine, stored.sequence)
                # No await since the last frame: a cancelled replay leaves the two in step.
                self._position.advance(message.sequence)

    async def _end_now(self) -> int:
        return await journal_end(self._broker, self._partition, self._high_water_mark.newest)

    async def _reach(self, last: int, replaying: asyncio.Task[None]) -> None:
        """Return when the journal is replayed up to a stream sequence. Log the progress."""
        while (reached := self._position.reached) < last:
            await _unless_ended(replaying, self._position.reach(last), timeout_s=STANDSTILL_S_MAX)
            if self._position.reached == reached:
                raise BrokerError(
                    f"{self._name}: no message after {reached}, though the journal goes to {last}: "
                    "the copy that is followed may lack its end"
                )
            bar = progress_bar(self._position.reached, last)
            _log.info("%s: reading its journal %s", self._name, bar)

    def _skip(self, message: StoredMessage, why: str) -> None:
        _log.error("%s: journal message %s does not count: %s", self._name, message.sequence, why)


async def _unless_ended(
    work: asyncio.Task[None], event: Coroutine[Any, Any, Any], timeout_s: float | None = None
) -> None:
    """Wait for an event. If the work that it depends on ends first, raise its error."""
    await first_of(asyncio.shield(work), event, timeout_s=timeout_s)
    if work.done():
        work.result()
        raise BrokerError("the journal is no longer followed")
