"""Keeps this process's lease, and tells the writers of its partitions when to lead and when to stop.

    lease renewed ─▶ heard by all ─▶ partition assigned ─▶ granted
                                        │ assigned to another
                                        └─▶ withdrawn ─▶ given back ─▶ lease renewed

Renewals are pushed to all writers. After each one, a writer checks which leases have ended.
"""

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

import msgspec

from contracts.limits import ABSENCE_MS_MAX
from contracts.messages.frames import UNREADABLE
from contracts.partitions import partition_title
from contracts.subjects import LEASES_STREAM, lease_subject
from infra.broker.port import APPEND_S_MAX, Broker, BrokerError, NoResponseError, StoredMessage
from writer.leadership.leadership import Leadership
from writer.leadership.leases import LEASE_RENEWED_MS, Leases, Renewal

_log = logging.getLogger(__name__)

_LEAVING_S_MAX: Final = APPEND_S_MAX + 1.0
"""How long a stopping process waits for its frames in flight and for NATS. It covers the timeout of
an append, because the journal's stream may have no leader."""
_LEASE_KEPT_S: Final = 60
"""Time after which NATS forgets a renewal."""
_RENEWED_S: Final = LEASE_RENEWED_MS / 1_000
_LEASE: Final = lease_subject("")
_RENEWALS: Final = msgspec.json.Decoder(Renewal)


class Election:
    """Takes part in the distribution of partitions for one process."""

    def __init__(self, broker: Broker, writer_id: str, all_partitions: Sequence[int]) -> None:
        """Take part for these partitions."""
        self._broker = broker
        self._writer_id = writer_id
        self.leases = Leases(writer_id)
        self._changed = asyncio.Event()
        """Set when the other writers should hear of a change in this process."""
        self.leaderships = {
            partition: Leadership(self._changed.set) for partition in all_partitions
        }
        self._is_leaving = False

    async def run(self) -> None:
        """Renew the lease, and take and hand over partitions, until cancelled."""
        consumer = await self._broker.follow(LEASES_STREAM, after=None, may_rewind=True)
        try:
            async with asyncio.TaskGroup() as works:
                works.create_task(self._renew())
                async for messages in consumer:
                    for message in messages:  # after a pause, many
                        self._hear(message)
                    self._decide()
        finally:
            await consumer.close()

    async def leave(self) -> None:
        """Give all partitions up, so that other writers need not wait until the lease ends."""
        self._is_leaving = True
        for leadership in self.leaderships.values():
            leadership.withdraw()
        with suppress(TimeoutError, BrokerError):
            async with asyncio.timeout(_LEAVING_S_MAX):
                while any(leadership.is_used for leadership in self.leaderships.values()):
                    self._changed.clear()
                    await self._changed.wait()
                await self._say(b"", _LEAVING_S_MAX)

    # --- the lease of this process ---

    @property
    def can_store(self) -> bool:
        """Whether the broker has stored this process's lease within the last ABSENCE_MS_MAX.

        A NATS cluster without a majority stores nothing, so no transfer can be made.
        """
        return self._now_ms() - self.leases.heard_itself_ms < ABSENCE_MS_MAX

    @property
    def present(self) -> Renewal:
        """The present state of this process."""
        leaderships = self.leaderships.items()
        led = {
            partition: each
            for partition, each in leaderships
            if each.granted.is_set() or each.is_used
        }
        return Renewal(
            ready=frozenset(partition for partition, each in leaderships if each.is_ready),
            leads={partition: each.epoch for partition, each in led.items()},
            is_new=any(each.is_new for each in self.leaderships.values()),
        )

    async def _renew(self) -> None:
        loop, is_told = asyncio.get_running_loop(), False
        while not self._is_leaving:
            self._changed.clear()
            next_s = loop.time() + _RENEWED_S
            try:
                await self._say(msgspec.json.encode(self.present), _RENEWED_S)
                is_told = False
            except BrokerError as fault:
                if not is_told:  # an outage is logged once, not five times a second
                    _log.warning(
                        "the lease of this writer is not renewed, so others may lead: %s", fault
                    )
                is_told = True
            with suppress(TimeoutError):
                async with asyncio.timeout_at(next_s):
                    await self._changed.wait()

    async def _say(self, data: bytes, timeout_s: float) -> None:
        """Store the lease of this process, which all writers then hear. Raise BrokerError."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._broker.put(lease_subject(self._writer_id), data, lasts_s=_LEASE_KEPT_S)
        except TimeoutError as error:
            raise NoResponseError(f"no answer within {timeout_s} s") from error

    def _now_ms(self) -> int:
        return int(asyncio.get_running_loop().time() * 1_000)

    # --- what follows from leases ---

    def _hear(self, message: StoredMessage) -> None:
        writer_id = message.subject.removeprefix(_LEASE)
        if message.data:
            try:
                renewal = _RENEWALS.decode(message.data)
            except UNREADABLE:  # a reader can make NATS store other messages here
                return
            self.leases.renewed(writer_id, renewal, self._now_ms())
        else:
            self.leases.ended(writer_id)

    def _decide(self) -> None:
        """Take and give up partitions."""
        if self._is_leaving or not self.leases.expire(self._now_ms()):
            return
        self.leases.live[self._writer_id] = self.present  # the last renewal may be outdated
        leaders, assigned = self.leases.leaders, self.leases.assigned()
        for partition, leadership in self.leaderships.items():
            is_heir = assigned.get(partition, self._writer_id) == self._writer_id
            if leadership.is_used and not leadership.epoch:
                # It begins to lead. If the former leader is back, the first one to append wins.
                continue
            if leadership.granted.is_set() and not is_heir:
                _log.info("%s: left to %s", partition_title(partition), assigned[partition])
                leadership.withdraw()
            elif leadership.is_ready and partition in leaders:
                leadership.settled.set()
            elif leadership.is_ready and partition in assigned and is_heir:
                leadership.grant()
