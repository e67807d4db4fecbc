"""Pushes results to the proxies, on behalf of all partitions of a process.

The results for one proxy from one event loop iteration are coalesced into a frame.
"""

import asyncio
import logging
from collections.abc import Callable
from itertools import islice

from contracts.histogram import Histogram
from contracts.limits import EVENT_FRAME_EVENTS_MAX
from contracts.messages.frames import RESULT_FRAME, ResultFrame
from contracts.messages.results import Result
from contracts.subjects import result_subject
from infra.broker.port import Broker, DisconnectedError
from infra.runtime.coalescer import Coalescer
from reader.core.context import Results

_log = logging.getLogger(__name__)


class ResultSender:
    """Buffers and sends results per proxy. If a result is lost, the proxy resends its request."""

    def __init__(self, broker: Broker, now_us: Callable[[], int], durations: Histogram) -> None:
        """`durations` gets the time from storing a frame to pushing its results."""
        self._durations = durations
        self._broker = broker
        self._now_us = now_us
        self._journaled_us: dict[str, int] = {}
        """Proxy → when the newest journal frame with unsent results was stored, Unix µs."""
        self._singles: Coalescer[str, Result] = Coalescer()
        self._batches: Coalescer[str, ResultFrame] = Coalescer()

    def push(self, results: Results, journaled_us: int) -> None:
        """Send the results of one journal frame at the end of this event loop iteration.

        `journaled_us` is when that frame was stored, Unix µs. Each batch gets a frame of its own.
        """
        for proxy_id, responses in results.singles.items():
            self._singles.add(proxy_id, responses)
            self._journaled_us[proxy_id] = max(journaled_us, self._journaled_us.get(proxy_id, 0))
        for (proxy_id, _), result in results.batches.items():
            self._batches.add(proxy_id, [ResultFrame([], journaled_us, self._now_us(), [result])])

    async def run(self) -> None:
        """Send until cancelled."""
        async with asyncio.TaskGroup() as sending:
            sending.create_task(self._singles.run(self._send))
            sending.create_task(self._batches.run(self._publish))

    async def _send(self, proxy_id: str, results: list[Result]) -> None:
        """Send results in frames of bounded size, since one outcome may resolve many requests."""
        rest, journaled_us = iter(results), self._journaled_us.pop(proxy_id, 0)
        while batch := list(islice(rest, EVENT_FRAME_EVENTS_MAX)):
            await self._publish(proxy_id, [ResultFrame(batch, journaled_us, self._now_us())])

    async def _publish(self, proxy_id: str, frames: list[ResultFrame]) -> None:
        for frame in frames:
            if frame.journaled_at_us:
                self._durations.observe(frame.pushed_at_us - frame.journaled_at_us)
            try:
                await self._broker.publish(result_subject(proxy_id), RESULT_FRAME.encode(frame))
            except DisconnectedError:
                _log.warning(
                    "%s results not sent to %s: no connection to NATS. The proxy will resend",
                    len(frame.results or frame.batches),
                    proxy_id,
                )
