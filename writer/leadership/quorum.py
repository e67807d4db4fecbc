"""Finds out whether NATS can commit, by storing a small value now and then.

Nothing but a write shows that: the servers of a cluster whose disks have stalled still hear each
other. No lease depends on a probe, so a slow disk makes no writer look dead.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Final

from contracts.limits import QUEUE_OUTAGE_MS_MAX
from contracts.subjects import LEASES_STREAM, probe_subject
from infra.broker.port import APPEND_S_MAX, Broker, BrokerError, StoredMessage
from writer.leadership.skew import Reading, SkewMonitor

_log = logging.getLogger(__name__)

PROBE_INTERVAL_S: Final = 1.5
VALUE_TTL_S: Final = 60
"""Time to live of a writer's values in NATS, so that former writers leave no keys behind."""
_QUORUM_S: Final = 2.0
"""How long a stored value counts as evidence that NATS has a quorum."""
_RETRY_S: Final = 0.2


class QuorumProbe:
    """One writer's evidence that NATS has a quorum. NATS's timestamps also check its clock."""

    def __init__(self, broker: Broker, writer_id: str, skew: SkewMonitor) -> None:
        self._broker = broker
        self._subject = probe_subject(writer_id)
        self._skew = skew
        self._loop = asyncio.get_running_loop()
        self._stored_s = -inf
        """When this writer last saw a value of its own stored, on the event loop's clock."""
        self.is_first_writer = False
        """Whether the bucket's first value was this writer's, so that no other ran before it."""

    @property
    def has_quorum(self) -> bool:
        """Whether NATS has stored a value of this writer in the last two seconds."""
        return self._loop.time() - self._stored_s < _QUORUM_S

    @property
    def had_quorum_recently(self) -> bool:
        """Whether NATS has stored one within QUEUE_OUTAGE_MS_MAX, which outlasts an election."""
        return self._loop.time() - self._stored_s < QUEUE_OUTAGE_MS_MAX / 1_000

    def _note_stored(self, sent: Reading, message: StoredMessage) -> None:
        """Record a value that NATS has stored. `sent` has the clocks from before it was sent."""
        self._stored_s = self._loop.time()
        if message.sequence == 1:
            self.is_first_writer = True
        self._skew.compare(sent, message.at_ns // 1_000_000)

    async def run(self, on_stored: Callable[[], None], on_regained: Callable[[], None]) -> None:
        """Probe until cancelled, with one write in flight at a time.

        Each success calls `on_stored`. The first one, and the first after an outage that outlasted
        an election, also call `on_regained`.
        """
        is_logged = False
        while True:
            next_s = self._loop.time() + PROBE_INTERVAL_S
            try:
                sent = self._skew.read()
                async with asyncio.timeout(APPEND_S_MAX):
                    message = await self._probe()
                if not self.had_quorum_recently:
                    on_regained()
                self._note_stored(sent, message)
                on_stored()
                is_logged = False
            except (BrokerError, TimeoutError) as error:
                if not is_logged:  # an outage is logged once, not five times a second
                    _log.warning("NATS did not store this writer's quorum probe: %s", repr(error))
                is_logged = True
                await self._restore_bucket()
                next_s = self._loop.time() + _RETRY_S
            await asyncio.sleep(next_s - self._loop.time())  # noqa: TID251  # a probe polls

    async def _probe(self) -> StoredMessage:
        revision = await self._broker.put(self._subject, b"probe", ttl_s=VALUE_TTL_S)
        # Only the stored message has NATS's timestamp.
        message = await self._broker.stored_message(LEASES_STREAM, revision)
        if message is None or message.subject != self._subject:
            raise BrokerError("it was acknowledged, but is gone")
        return message

    async def _restore_bucket(self) -> None:
        """Recreate the bucket if it is missing. A single server loses it in a restart."""
        with suppress(BrokerError, TimeoutError):
            async with asyncio.timeout(APPEND_S_MAX):
                await self._broker.restore_queue(LEASES_STREAM)
