"""Pushes results to the proxies, for all partitions of one process together.

All results that a proxy gets in one turn of the event loop leave in one frame.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping
from itertools import islice

from contracts.limits import EVENT_FRAME_EVENTS_MAX
from contracts.messages.frames import RESULT_FRAME, DecidedBatch, ResultFrame
from contracts.messages.results import BatchResult, Result
from contracts.subjects import result_subject
from infra.broker.port import Broker, DisconnectedError
from infra.runtime.outbox import Outbox

_log = logging.getLogger(__name__)


class ResultSender:
    """Gathers results by proxy. If one is lost, its proxy repeats the request."""

    def __init__(self, broker: Broker, now_us: Callable[[], int]) -> None:
        self._broker = broker
        self._now_us = now_us
        self._journaled_us: dict[str, int] = {}
        """Proxy → when the newest journal frame with unsent results was stored, Unix µs."""
        self._outbox: Outbox[str, Result] = Outbox()
        self._batches: Outbox[str, ResultFrame] = Outbox()

    def push(self, results: Mapping[str, list[Result]], journaled_us: int) -> None:
        """Send the results of one journal frame at the end of this turn.

        journaled_us is the time at which that frame was stored.
        """
        for proxy_id, responses in results.items():
            self._outbox.add(proxy_id, responses)
            self._journaled_us[proxy_id] = max(journaled_us, self._journaled_us.get(proxy_id, 0))

    def push_batch(self, decided: DecidedBatch, journaled_us: int) -> None:
        """Send the outcomes of a list at the end of this turn, in a frame of their own."""
        asked, outcomes = decided.transfers, decided.outcomes
        result = BatchResult(asked.first_number, outcomes.final_codes, outcomes.replayed)
        frame = ResultFrame([], journaled_us, self._now_us(), [result])
        self._batches.add(asked.sender_id, [frame])

    async def run(self) -> None:
        """Send until cancelled."""
        async with asyncio.TaskGroup() as sending:
            sending.create_task(self._outbox.run(self._send))
            sending.create_task(self._batches.run(self._publish))

    async def _send(self, proxy_id: str, results: list[Result]) -> None:
        """Send results in frames of limited size: one outcome may answer many requests."""
        rest, journaled_us = iter(results), self._journaled_us.pop(proxy_id, 0)
        while batch := list(islice(rest, EVENT_FRAME_EVENTS_MAX)):
            await self._publish(proxy_id, [ResultFrame(batch, journaled_us, self._now_us())])

    async def _publish(self, proxy_id: str, frames: list[ResultFrame]) -> None:
        for frame in frames:
            try:
                await self._broker.publish(result_subject(proxy_id), RESULT_FRAME.encode(frame))
            except DisconnectedError:
                _log.warning(
                    "%s results not sent to %s: no connection to NATS. That proxy asks again",
                    len(frame.results or frame.batches),
                    proxy_id,
                )
