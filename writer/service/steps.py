"""Sends steps and outbox messages to other partitions, for all partitions of a process.

Steps for a partition that this process also leads are delivered in memory. For any other partition,
the steps of one event loop iteration are coalesced into a frame.
"""

import logging
from collections.abc import Callable, Iterable, Iterator

from contracts.limits import STEP_FRAME_STEPS_MAX
from contracts.messages.frames import STEP_FRAME, StepFrame
from contracts.messages.steps import CreditRange, StepMessage, weight_of
from contracts.partitions import partition_title
from contracts.subjects import step_subject
from infra.broker.port import Broker, DisconnectedError
from infra.runtime.coalescer import Coalescer
from writer.core.rules import Outgoing

_log = logging.getLogger(__name__)


class StepSender:
    """Numbers and sends step frames.

    Delivery is best effort: a partition that is waiting for a response resends after a second.
    """

    def __init__(self, broker: Broker, sender_id: str) -> None:
        """Send as `sender_id`, which no other process may ever have used."""
        self._broker = broker
        self._sender_id = sender_id
        self._next_numbers: dict[int, int] = {}
        """Next step number for each destination, so that its numbering has no gaps."""
        self._timestamps_ms: dict[int, int] = {}
        """The latest timestamp of the steps for each destination, which their frames carry."""
        self._unsent: Coalescer[int, StepMessage] = Coalescer()
        self.local: dict[int, Callable[[StepFrame], None]] = {}
        """Partition → its handler for steps, while this process leads it."""

    def send(self, outgoing: Iterable[Outgoing], at_ms: int) -> None:
        """Send steps in order per destination. `at_ms` is the sending partition's timestamp."""
        by_partition: dict[int, list[StepMessage]] = {}
        for step in outgoing:
            by_partition.setdefault(step.partition, []).append(step.message)
        for partition, steps in by_partition.items():
            self._timestamps_ms[partition] = max(at_ms, self._timestamps_ms.get(partition, 0))
            arrive = self.local.get(partition)
            if arrive is None:
                self._unsent.add(partition, steps)
            else:
                for frame in self._frames(partition, steps):
                    arrive(frame)

    async def run(self) -> None:
        """Send until cancelled."""
        await self._unsent.run(self._publish)

    def _frames(self, partition: int, steps: list[StepMessage]) -> Iterator[StepFrame]:
        """Pack steps into frames, and give them the next numbers for their destination."""
        for chunk in _chunks(steps):
            first_number = self._next_numbers.get(partition, 1)
            self._next_numbers[partition] = first_number + len(chunk)
            yield StepFrame(self._sender_id, first_number, chunk, self._timestamps_ms[partition])

    async def _publish(self, partition: int, steps: list[StepMessage]) -> None:
        for frame in self._frames(partition, steps):
            try:
                await self._broker.publish(step_subject(partition), STEP_FRAME.encode(frame))
            except DisconnectedError as error:
                _log.warning(
                    "%s: steps not sent, will be resent: %s", partition_title(partition), error
                )


def _chunks(steps: list[StepMessage]) -> Iterator[list[StepMessage]]:
    """Split steps into the contents of frames. A range of credits fills a frame."""
    chunk: list[StepMessage] = []
    chunk_weight = 0
    for step in steps:
        weight = STEP_FRAME_STEPS_MAX if type(step) is CreditRange else weight_of(step)
        if chunk_weight + weight > STEP_FRAME_STEPS_MAX:
            yield chunk
            chunk = []
            chunk_weight = 0
        chunk.append(step)
        chunk_weight += weight
    if chunk:
        yield chunk
