"""Pushes results to the proxies, on behalf of all partitions of a process.

The results for one proxy from one event loop iteration are coalesced into a frame. It also carries
the stage times of that proxy's commands since the previous frame, so they cost no extra message.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterator
from typing import Final

from msgspec.structs import replace

from contracts.histogram import Histogram
from contracts.limits import EVENT_FRAME_EVENTS_MAX, RESULT_FRAME_STAGE_TIMES_MAX
from contracts.messages.frames import (
    RESULT_FRAME,
    DecidedBatch,
    EventFrame,
    JournalFrame,
    ResultFrame,
)
from contracts.messages.results import Result, StageTimes, parse_decision_times
from contracts.subjects import PROXY_ID_PREFIX, result_subject
from infra.broker.port import Broker, DisconnectedError, NotedMessage
from infra.broker.verifier import Link
from infra.runtime.coalescer import Coalescer
from reader.core.context import Results

_log = logging.getLogger(__name__)

_PROXIES_MAX: Final = 1_024
"""Bounds the stage times that are kept for proxies that have since stopped."""

_Singles = tuple[list[Result], list[StageTimes]]
"""What one journal frame has for one proxy."""


class ResultSender:
    """Buffers and sends results per proxy. If a result is lost, the proxy resends its request."""

    def __init__(self, broker: Broker, now_us: Callable[[], int], durations: Histogram) -> None:
        """`durations` gets the time from storing a frame to pushing its results."""
        self._durations = durations
        self._broker = broker
        self.now_us: Final = now_us
        self._waiting: dict[str, deque[StageTimes]] = {}
        """Proxy → the stage times of journal frames that had no result for it."""
        self._singles: Coalescer[str, _Singles] = Coalescer()
        self._batches: Coalescer[str, ResultFrame] = Coalescer()

    def push(self, results: Results, link: Link, consumed_us: int) -> None:
        """Send the results of one journal frame at the end of this event loop iteration.

        `consumed_us` is when the reader began with it, Unix µs. Each batch gets a frame of its own.
        """
        now_us = self.now_us()
        if results.singles or results.batches:
            self._durations.observe(now_us - link.message.at_ns // 1_000)
        stage_times: dict[str, list[StageTimes]] = {}
        note = link.message.note if isinstance(link.message, NotedMessage) else ""
        if decision_us := parse_decision_times(note):
            for proxy_id, first, count in _requests_in(link.frame):
                times = StageTimes(first, count, *decision_us, consumed_us, now_us)
                stage_times.setdefault(proxy_id, []).append(times)
        for proxy_id, responses in results.singles.items():
            self._singles.add(proxy_id, [(responses, stage_times.pop(proxy_id, []))])
        for (proxy_id, _), result in results.batches.items():
            own = stage_times.pop(proxy_id, []) if isinstance(link.frame, DecidedBatch) else []
            self._batches.add(proxy_id, [ResultFrame([], own, now_us, [result])])
        for proxy_id, rest in stage_times.items():
            self._keep(proxy_id, rest)

    def _keep(self, proxy_id: str, stage_times: list[StageTimes]) -> None:
        if proxy_id not in self._waiting:
            if len(self._waiting) == _PROXIES_MAX:
                self._waiting.clear()
            self._waiting[proxy_id] = deque(maxlen=RESULT_FRAME_STAGE_TIMES_MAX)
        self._waiting[proxy_id].extend(stage_times)

    async def run(self) -> None:
        """Send until cancelled."""
        async with asyncio.TaskGroup() as sending:
            sending.create_task(self._singles.run(self._send))
            sending.create_task(self._batches.run(self._publish))

    async def _send(self, proxy_id: str, singles: list[_Singles]) -> None:
        """Send results in frames of bounded size, since one outcome may resolve many requests."""
        results, stage_times = list[Result](), [*self._waiting.pop(proxy_id, ())]
        for responses, own in singles:
            start, end = len(results), len(results) + len(responses)
            results += responses
            if end <= EVENT_FRAME_EVENTS_MAX:  # only the first frame has stage times
                stage_times += [replace(each, results_from=start, results_to=end) for each in own]
        for at in range(0, len(results), EVENT_FRAME_EVENTS_MAX):
            part = results[at : at + EVENT_FRAME_EVENTS_MAX]
            newest = [] if at else stage_times[-RESULT_FRAME_STAGE_TIMES_MAX:]
            await self._publish(proxy_id, [ResultFrame(part, newest, self.now_us())])

    async def _publish(self, proxy_id: str, frames: list[ResultFrame]) -> None:
        for frame in frames:
            try:
                await self._broker.publish(result_subject(proxy_id), RESULT_FRAME.encode(frame))
            except DisconnectedError:
                _log.warning(
                    "%s results not sent to %s: no connection to NATS. The proxy will resend",
                    len(frame.results or frame.batches),
                    proxy_id,
                )


def _requests_in(frame: JournalFrame) -> Iterator[tuple[str, int, int]]:
    """Yield the proxy, the first request number and the count of each run of commands."""
    if isinstance(frame, DecidedBatch):
        yield frame.transfers.sender_id, frame.transfers.first_number, frame.count
    elif isinstance(frame, EventFrame):
        for source in frame.sources:
            if source.count and source.sender_id.startswith(PROXY_ID_PREFIX):
                yield source.sender_id, source.first_number, source.count
