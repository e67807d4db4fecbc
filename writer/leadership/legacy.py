"""What writers do under the cluster version 2.1. Release 2.3 deletes this module.

- **Stored leases.** Writers of 2.1 exchange their renewals through a bucket.
- **Lapses.** Commands have no deadline, so their age must be inferred. When a paused NATS server
  resumes, it stores the commands that waited in its sockets and dates them as new. Had the
  partition had a leader, it would have replaced that queue within seconds. So once a partition has
  had no leader for LAPSE_MS, its leadership has lapsed, and the next leader discards the queue.

Both continue for OVERLAP_S after a writer has noticed the finalization, because other processes
notice it later. From then on, the writer drops client commands that have no deadline.

Delete with this module: `Election._receive_stored`, `Renewal.sent`, `subjects.lease_subject`, the
`discard` of `restore_queue`, `fencing.FENCES_MIN`, and every use of `DEADLINES_SINCE`.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final, NamedTuple

import msgspec
from msgspec.structs import replace

from contracts.limits import WAIT_MS_MAX
from contracts.messages.frames import DECODE_ERRORS
from contracts.partitions import partition_title
from contracts.subjects import LEASES_STREAM, lease_subject
from contracts.versions import DEADLINES_SINCE
from infra.broker.port import Broker, BrokerError, StoredMessage
from infra.runtime.cluster_version import REFRESH_S, ClusterVersion
from infra.runtime.process import retry_until_success
from writer.leadership.leadership import Leadership
from writer.leadership.leases import LEASE_RENEWED_MS, LeaseMessage, Renewal
from writer.leadership.quorum import VALUE_TTL_S, QuorumProbe
from writer.leadership.skew import SkewMonitor

_log = logging.getLogger(__name__)

LAPSE_MS: Final = WAIT_MS_MAX
OVERLAP_S: Final = 5 * REFRESH_S

_RENEWED_S: Final = LEASE_RENEWED_MS / 1_000
_LEASE_PREFIX: Final = lease_subject("")
_RENEWALS: Final = msgspec.json.Decoder(Renewal)


class _Sighting(NamedTuple):
    """The latest evidence that a partition had a leader."""

    epoch: int
    at_ms: float


_NEVER: Final = _Sighting(0, -inf)


class Legacy:
    """One writer's stored leases and lapses."""

    def __init__(
        self,
        broker: Broker,
        writer_id: str,
        cluster_version: ClusterVersion,
        skew: SkewMonitor,
        quorum: QuorumProbe,
    ) -> None:
        self._broker = broker
        self._writer_id = writer_id
        self._cluster_version = cluster_version
        self._skew = skew
        self._quorum = quorum
        self.is_active = cluster_version.active < DEADLINES_SINCE
        """Whether leases are stored, and commands without a deadline are accepted."""
        self.finalized = asyncio.Event()
        """Set once this writer may publish its renewals and store probes."""
        if not self.is_active:
            self.finalized.set()
        self._sightings: dict[int, _Sighting] = {}
        """By partition."""

    # --- stored leases ---

    async def run(self, receive: Callable[[LeaseMessage], None]) -> None:
        """Pass the stored renewals to `receive`, and return when they are no longer needed."""
        if not self.is_active:
            return
        async with asyncio.TaskGroup() as works:
            consuming = works.create_task(self._consume(receive))
            await self._outlast_finalization()
            self.is_active = False
            consuming.cancel()

    async def _outlast_finalization(self) -> None:
        while self._cluster_version.active < DEADLINES_SINCE:  # noqa: ASYNC110  # it has no event
            await asyncio.sleep(_RENEWED_S)  # noqa: TID251  # poll
        self.finalized.set()
        await asyncio.sleep(OVERLAP_S)  # noqa: TID251  # the others poll the cluster version

    async def _consume(self, receive: Callable[[LeaseMessage], None]) -> None:
        consume = partial(self._broker.consume, LEASES_STREAM, after=None, may_rewind=True)
        consumer = await retry_until_success(self._broker, consume, "the leases")
        try:
            async for messages in consumer:
                for message in messages:
                    if lease := self._decode(message):
                        receive(lease)
        finally:
            await consumer.close()

    def _decode(self, message: StoredMessage) -> LeaseMessage | None:
        """Return what a stored lease says. An own renewal also serves as a quorum probe."""
        writer_id = message.subject.removeprefix(_LEASE_PREFIX)
        if not message.data:
            return LeaseMessage(writer_id, None)
        try:
            renewal = _RENEWALS.decode(message.data)
        except DECODE_ERRORS:  # a probe, or what a reader has made NATS store here
            return None
        if writer_id == self._writer_id:
            self._quorum.note_stored(renewal.sent, message)
        return LeaseMessage(writer_id, renewal)

    async def store(self, renewal: Renewal | None) -> None:
        """Store this writer's renewal, or the end of its lease. A failure is ignored."""
        if not self.is_active:
            return
        data = b""
        if renewal is not None:
            data = msgspec.json.encode(replace(renewal, sent=self._skew.read()))
        with suppress(BrokerError, TimeoutError):
            async with asyncio.timeout(_RENEWED_S if renewal else None):
                await self._broker.put(lease_subject(self._writer_id), data, ttl_s=VALUE_TTL_S)

    # --- lapses ---

    def has_lapsed(self, partition: int) -> bool:
        """Return whether this writer has heard of no leader of a partition for LAPSE_MS."""
        sighting = self._sightings.get(partition, _NEVER)
        return self.is_active and _now_ms() - sighting.at_ms >= LAPSE_MS

    def note_leaders(self, renewal: Renewal) -> None:
        """Record the leaders in a renewal that is known to be fresh."""
        for partition, epoch in renewal.leads.items():
            self._note_epoch(partition, epoch)
            # The same epoch doesn't end a lapse, because its leader has discarded no queue.
            is_newest = epoch == self._sightings.get(partition, _NEVER).epoch
            if is_newest and not self.has_lapsed(partition):
                self._sightings[partition] = _Sighting(epoch, _now_ms())

    def _note_epoch(self, partition: int, epoch: int) -> None:
        """Record that an epoch was opened, unless that is known. A new epoch ends a lapse."""
        if epoch > self._sightings.get(partition, _NEVER).epoch:
            self._sightings[partition] = _Sighting(epoch, _now_ms())

    def end_lapsed_epochs(self, leaderships: Mapping[int, Leadership]) -> None:
        """Step down where this process has led without a quorum, or was paused, for LAPSE_MS."""
        for partition, leadership in leaderships.items():
            self._note_epoch(partition, leadership.epoch)
            if leadership.epoch and self.has_lapsed(partition):
                _log.warning(
                    "%s: stepping down, because this writer's lease was not renewed for a minute",
                    partition_title(partition),
                )
                leadership.epoch = 0  # a renewal with the epoch would hide the lapse from others
                leadership.withdraw()


class PauseDetector:
    """Tells a leader of a pause in which its buffered commands may have passed `final_at`.

    `end_lapsed_epochs` ends such an epoch too, but its task may not be the first to resume.
    """

    def __init__(self, legacy: Legacy, stopwatch_ns: Callable[[], int]) -> None:
        self._legacy = legacy
        self._stopwatch_ns = stopwatch_ns
        self._checked_ns = stopwatch_ns()
        self._is_needed = legacy.is_active
        """As of the previous check, because the overlap may have ended during the pause."""

    def check(self) -> None:
        """Raise BrokerError if the previous call was LAPSE_MS ago, and lapses still matter."""
        now_ns = self._stopwatch_ns()
        paused_ms = (now_ns - self._checked_ns) // 1_000_000
        if paused_ms >= LAPSE_MS and self._is_needed:
            raise BrokerError(f"this process was paused for {paused_ms // 1_000} s")
        self._checked_ns = now_ns
        self._is_needed = self._legacy.is_active


def _now_ms() -> float:
    return asyncio.get_running_loop().time() * 1_000
