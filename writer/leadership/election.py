"""Leader election: renews this process's lease, and grants and withdraws leadership.

    lease renewed ─▶ seen by all ─▶ partition assigned ─▶ granted
                                        │ assigned to another writer
                                        └─▶ withdrawn ─▶ released ─▶ lease renewed

Renewals are heartbeats that every writer receives. Each one triggers a check for expired leases.
"""

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec
from msgspec.structs import replace

from contracts.limits import QUEUE_OUTAGE_MS_MAX
from contracts.messages.frames import DECODE_ERRORS
from contracts.partitions import partition_title
from contracts.subjects import LEASES_STREAM, lease_subject
from infra.broker.port import APPEND_S_MAX, Broker, BrokerError, NoResponseError, StoredMessage
from infra.runtime.process import retry_until_success
from writer.leadership.leadership import Leadership
from writer.leadership.leases import LEASE_RENEWED_MS, Leases, Renewal
from writer.leadership.skew import SkewMonitor

_log = logging.getLogger(__name__)

_LEAVING_S_MAX: Final = APPEND_S_MAX + 1.0
"""How long a stopping process waits for its in-flight frames and for NATS. It covers the append
timeout, because the journal's stream may have no leader.
"""
_RENEWAL_TTL_S: Final = 60
"""Time to live of a renewal in NATS."""
_QUORUM_MS: Final = 2_000
"""How long a stored renewal counts as evidence that NATS has a quorum."""
_RENEWED_S: Final = LEASE_RENEWED_MS / 1_000
_LEASE_PREFIX: Final = lease_subject("")
_RENEWALS: Final = msgspec.json.Decoder(Renewal)


class Election:
    """One process's participation in the assignment of partitions to writers."""

    def __init__(
        self, broker: Broker, writer_id: str, all_partitions: Sequence[int], skew: SkewMonitor
    ) -> None:
        """Stand as a candidate for `all_partitions`, while `skew` finds no fault."""
        self._skew = skew
        self._is_barred = False
        """Whether this process must not lead, because its clock is ahead."""
        self._broker = broker
        self._writer_id = writer_id
        self.leases = Leases(writer_id)
        self._changed = asyncio.Event()
        """Set when this process's state changes, to renew the lease early."""
        self.leaderships = {
            partition: Leadership(
                self._changed.set, self._is_isolated, partial(self._has_lapsed, partition)
            )
            for partition in all_partitions
        }
        self._is_leaving = False

    async def run(self) -> None:
        """Renew the lease, and acquire and hand over partitions, until cancelled."""
        consume = partial(self._broker.consume, LEASES_STREAM, after=None, may_rewind=True)
        consumer = await retry_until_success(self._broker, consume, "the leases")
        try:
            async with asyncio.TaskGroup() as works:
                works.create_task(self._renew())
                async for messages in consumer:
                    # After a pause there is a backlog. Take all of it in before deciding.
                    for message in messages:
                        self._receive(message)
                    self._decide()
        finally:
            await consumer.close()

    async def leave(self) -> None:
        """Release all partitions, so that other writers need not wait for the lease to expire."""
        self._is_leaving = True
        for leadership in self.leaderships.values():
            leadership.withdraw()
        with suppress(TimeoutError, BrokerError):
            async with asyncio.timeout(_LEAVING_S_MAX):
                while any(leadership.is_used for leadership in self.leaderships.values()):
                    self._changed.clear()
                    await self._changed.wait()
                await self._publish(b"", _LEAVING_S_MAX)  # an empty message ends the lease

    # --- this process's lease ---

    @property
    def can_store(self) -> bool:
        """Whether the broker has stored this process's lease in the last QUEUE_OUTAGE_MS_MAX.

        A NATS cluster without a quorum accepts no writes, so no transfer can be executed.
        """
        return self._now_ms() - self.leases.own_renewal_ms < QUEUE_OUTAGE_MS_MAX

    @property
    def has_quorum(self) -> bool:
        """Whether the broker has stored this process's lease in the last two seconds."""
        return self._now_ms() - self.leases.own_renewal_ms < _QUORUM_MS

    @property
    def clock_offset_ms(self) -> int:
        """This writer's wall clock minus NATS's."""
        return self._skew.offset_ms

    @property
    def clock_error(self) -> str:
        """A message for the operator if this writer's clock is ahead of NATS's; otherwise empty."""
        if not self._skew.ahead_ms:
            return ""
        offset = f"{self._skew.ahead_ms / 1_000:.0f} s ahead of NATS's"
        if not self._is_barred:
            return f"The clocks of all writers are about {offset}. Check the NATS servers' clocks."
        return (
            f"The clock of {self._writer_id} is {offset}, so it leads no partition. Correct the"
            " clock that is wrong. If it was the writer's, restart the writer."
        )

    @property
    def present(self) -> Renewal:
        """This process's current state, as its next renewal will report it."""
        leaderships = self.leaderships.items()
        ready = frozenset(
            partition
            for partition, leadership in leaderships
            if leadership.is_ready and not self._is_barred
        )
        leads = {
            partition: leadership.epoch
            for partition, leadership in leaderships
            if leadership.granted.is_set() or leadership.is_used
        }
        return Renewal(
            ready=ready,
            leads=leads,
            is_new=any(leadership.is_new for leadership in self.leaderships.values()),
            is_ahead=bool(self._skew.ahead_ms),
        )

    async def _renew(self) -> None:
        """Renew the lease every LEASE_RENEWED_MS, and whenever this process's state changes."""
        loop = asyncio.get_running_loop()
        is_logged = False
        while not self._is_leaving:
            self._changed.clear()
            next_s = loop.time() + _RENEWED_S
            self._end_lapsed_epochs()
            try:
                renewal = replace(self.present, sent=self._skew.read())
                await self._publish(msgspec.json.encode(renewal), _RENEWED_S)
                is_logged = False
            except BrokerError as error:
                if not is_logged:  # an outage is logged once, not five times a second
                    _log.warning(
                        "could not renew this writer's lease, so others may take over: %s", error
                    )
                is_logged = True
            with suppress(TimeoutError):
                async with asyncio.timeout_at(next_s):
                    await self._changed.wait()

    async def _publish(self, data: bytes, timeout_s: float) -> None:
        """Store this process's lease, which all writers then receive. Raise BrokerError."""
        try:
            async with asyncio.timeout(timeout_s):
                await self._broker.put(lease_subject(self._writer_id), data, ttl_s=_RENEWAL_TTL_S)
        except TimeoutError as error:
            raise NoResponseError(f"no response within {timeout_s} s") from error

    def _is_isolated(self) -> bool:
        return self.leases.is_isolated(self._now_ms())

    def _has_lapsed(self, partition: int) -> bool:
        return self.leases.has_lapsed(partition, self._now_ms())

    def _end_lapsed_epochs(self) -> None:
        """Step down where this process has led without a quorum, or was paused, for LAPSE_MS."""
        for partition, leadership in self.leaderships.items():
            self.leases.note_epoch(partition, leadership.epoch, self._now_ms())
            if leadership.epoch and leadership.has_lapsed():
                _log.warning(
                    "%s: stepping down, because this writer's lease was not renewed for a minute",
                    partition_title(partition),
                )
                leadership.epoch = 0  # a renewal with the epoch would hide the lapse from others
                leadership.withdraw()

    def _now_ms(self) -> int:
        return int(asyncio.get_running_loop().time() * 1_000)

    # --- reacting to renewals ---

    def _receive(self, message: StoredMessage) -> None:
        """Record a writer's renewal, or the end of its lease."""
        writer_id = message.subject.removeprefix(_LEASE_PREFIX)
        if not message.data:
            self.leases.ended(writer_id)
            return
        try:
            renewal = _RENEWALS.decode(message.data)
        except DECODE_ERRORS:  # a reader can make NATS store other messages here
            return
        self.leases.renewed(writer_id, renewal, self._now_ms())
        if writer_id == self._writer_id:
            self._skew.compare(renewal.sent, message.at_ns // 1_000_000)

    def _check_clock(self) -> None:
        """Give up all partitions while this process's clock is ahead."""
        was_barred = self._is_barred
        self._is_barred = bool(self._skew.ahead_ms) and not self.leases.is_nats_behind
        if self._is_barred and not was_barred:
            _log.error("%s", self.clock_error)
            for leadership in self.leaderships.values():
                if leadership.granted.is_set():
                    leadership.withdraw()
                # The process counts as started even so, and its status says what is wrong.
                leadership.settled.set()
        elif was_barred and not self._is_barred:
            _log.info("This writer's clock no longer keeps it from leading")

    def _decide(self) -> None:
        """Grant and withdraw leadership according to the current assignment."""
        if self._is_leaving:
            return
        is_view_current = self.leases.expire(self._now_ms())
        if not is_view_current:
            return  # this process may be isolated
        self._check_clock()
        self.leases.live[self._writer_id] = self.present  # the last renewal may be outdated
        if self._is_barred:
            return

        leaders = self.leases.leaders
        assigned = self.leases.assigned()
        for partition, leadership in self.leaderships.items():
            if leadership.is_used and not leadership.epoch:
                # This process is opening an epoch. If the previous leader returns meanwhile, the
                # journal decides between them: the first append wins.
                continue
            assignee = assigned.get(partition)
            is_for_another = assignee is not None and assignee != self._writer_id
            if leadership.granted.is_set() and is_for_another:
                _log.info("%s: handing over to %s", partition_title(partition), assignee)
                leadership.withdraw()
            elif leadership.is_ready and partition in leaders:
                leadership.settled.set()
            elif leadership.is_ready and assignee == self._writer_id:
                leadership.grant()
