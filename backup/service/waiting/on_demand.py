"""Cuts on demand: the backup service's side of `infra.broker.stored_ends`.

The service stores one cut at a time. All frames that arrive during an upload share the next one,
which is a group commit.
"""

import asyncio
import logging
from contextlib import suppress
from functools import partial
from typing import Final

import msgspec

from backup.service.copier import COPY_ERRORS, describe_error
from backup.service.cut_writer import UnsafeLocationError
from backup.service.metrics import BackupMetrics
from backup.service.waiting.awaited_cuts import AwaitedCutWriter
from contracts.subjects import STORED_SUBJECT
from infra.broker.port import Broker
from infra.broker.slot_map import ObsoleteReleaseError, read_slot_map
from infra.broker.stored_ends import HELD_S_MAX, LEASE_S, StoredEnds, Wanted
from infra.runtime.process import retry_until_success, run_until
from infra.runtime.waits import Progress

_log = logging.getLogger(__name__)

_WANTED: Final = msgspec.msgpack.Decoder(Wanted)
_IDLE_S: Final = 1.0
"""Without demand, the service looks this often whether a cut is due."""
_RETRY_S: Final = 0.1
_RETRY_S_MAX: Final = 1.0
_BURST_S: Final = 1.0
"""The cuts that the rate allows in this time may follow each other at once."""
_QUIET_SHARE: Final = 1 / 6
"""The journals count as quiet after this share of an upload's duration without a frame."""
_QUIET_S_MIN: Final = 0.001
_QUIET_S_MAX: Final = 0.010
_LINGERS_MAX: Final = 4
_COMPACTION_POLL_S: Final = 0.2
_LISTING_S: Final = 10.0
"""How long a loss of cuts may go unnoticed."""
_IDLE_LISTING_S: Final = 300.0
"""The same while the journals stand still, because a bucket charges for each listing."""


class RateLimit:
    """Limits the cuts per second, and so the bill (token bucket)."""

    def __init__(self, per_s: int) -> None:
        self._interval_s = 1 / per_s
        self._free_s = -_BURST_S
        """When the next cut may begin."""

    def spend(self, now_s: float) -> float:
        """Count a cut that began at this time, and return when the next one may begin."""
        self._free_s = max(self._free_s, now_s - _BURST_S) + self._interval_s
        return self._free_s


class CutsOnDemand:
    """Holds the requests for cuts, and stores the cuts that they wait for."""

    def __init__(
        self, broker: Broker, cuts: AwaitedCutWriter, metrics: BackupMetrics, per_s: int | None
    ) -> None:
        """`per_s` limits the average number of cuts a second."""
        self._broker = broker
        self._cuts = cuts
        self._metrics = metrics
        self._rate = RateLimit(per_s) if per_s else None
        self._clock = asyncio.get_running_loop().time
        self._is_wanted = asyncio.Event()
        self._rounds = Progress(0)
        """Counts the times that the location was brought up to date."""
        self._must_list = False
        self._upload_s = 0.0
        """How long the last cut's upload took."""

    async def run(self, stop: asyncio.Event) -> None:
        """Store cuts through any outage, and a last one after `stop`."""
        broker = self._broker
        await broker.serve(STORED_SUBJECT, self._respond)
        await retry_until_success(broker, partial(read_slot_map, broker), "the wallet")
        never = asyncio.Event()
        await run_until(never, self._store_cuts(stop), self._compact(), self._watch(stop))

    async def _respond(self, request: bytes) -> bytes:
        wanted = _WANTED.decode(request)
        self._cuts.wanted_revision = max(self._cuts.wanted_revision, wanted.revision or 0)
        with suppress(TimeoutError):
            async with asyncio.timeout(HELD_S_MAX):
                while not ((stored := self._stored_ends()) and stored.has_any(wanted)):
                    self._is_wanted.set()
                    await self._rounds.reach(self._rounds.reached + 1)
        stored = self._stored_ends()
        return msgspec.msgpack.encode(stored) if stored else b""

    def _stored_ends(self) -> StoredEnds | None:
        durable = self._cuts.durable
        if durable is None:
            return None
        ends = {n: journal.stream_sequence for n, journal in durable.cut.journals.items()}
        return StoredEnds(ends, durable.revision, durable.begun_s + LEASE_S - self._clock())

    async def _store_cuts(self, stop: asyncio.Event) -> None:
        logged = None
        retry_s = _RETRY_S
        while True:
            is_last = stop.is_set()
            try:
                await self._advance()
            except ObsoleteReleaseError, UnsafeLocationError:
                raise
            except COPY_ERRORS as error:
                self._metrics.failures.labels("cut").inc()
                if describe_error(error) != logged:
                    logged = describe_error(error)
                    _log.warning("Payments wait, because no cut can be stored: %s", logged)
                if is_last:
                    return
                await asyncio.sleep(retry_s)
                retry_s = min(2 * retry_s, _RETRY_S_MAX)
                continue
            retry_s = _RETRY_S
            if logged != "":
                logged = ""
                _log.info("The backup is up to date.")
            if is_last:
                return
            if not (self._cuts.has_backlog or stop.is_set()):
                with suppress(TimeoutError):
                    await asyncio.wait_for(self._is_wanted.wait(), _IDLE_S)
                    await self._linger()

    async def _linger(self) -> None:
        """Wait briefly until the journals are quiet, so that one cut has a whole payment.

        A transfer between partitions has a debit, a credit and a settlement, a millisecond or two
        apart. A cut that began at the debit would make the credit wait for a second upload. Where
        uploads are as fast as in a folder, that is the shorter wait.
        """
        cut = self._cuts.cut
        quiet_s = min(_QUIET_SHARE * self._upload_s, _QUIET_S_MAX)
        if cut is None or cut.slots.partition_count == 1 or quiet_s < _QUIET_S_MIN:
            return
        for _ in range(_LINGERS_MAX):
            received_count = self._cuts.received_count
            await asyncio.sleep(quiet_s)
            if self._cuts.received_count == received_count:
                return

    async def _advance(self) -> None:
        """Bring the location up to date, respond to the held requests, and keep to the rate."""
        must_list = self._must_list
        self._must_list = False
        began_s = self._clock()
        before = self._cuts.durable
        while not await self._cuts.advance(must_list=must_list):
            pass  # a command was faster

        # The held requests respond now, or else demand another cut.
        self._is_wanted.clear()
        self._rounds.advance(self._rounds.reached + 1)
        free_s = began_s
        if (durable := self._cuts.durable) and durable is not before:
            self._upload_s = self._clock() - durable.begun_s
            if self._rate:
                free_s = self._rate.spend(began_s)
        await asyncio.sleep(max(free_s - self._clock(), 0))

    async def _compact(self) -> None:
        while True:
            await asyncio.sleep(_COMPACTION_POLL_S)
            try:
                await self._cuts.compact()
            except OSError as error:
                self._metrics.failures.labels("cut").inc()
                _log.warning("A full cut can't be stored in the background: %s", error)
                await asyncio.sleep(_LISTING_S)

    async def _watch(self, stop: asyncio.Event) -> None:
        """Look for lost cuts now and then. At `stop`, demand the last cut, after a listing."""
        await run_until(stop, self._look_for_losses())
        self._must_list = True
        self._is_wanted.set()
        await asyncio.Event().wait()

    async def _look_for_losses(self) -> None:
        listed_length = 0
        due_s = 0.0
        while True:
            await asyncio.sleep(_LISTING_S)
            cut = self._cuts.cut
            if cut is None or (cut.length == listed_length and self._clock() < due_s):
                continue
            with suppress(OSError):  # storing a cut reports an outage
                if await self._cuts.has_losses():
                    self._must_list = True
                listed_length = cut.length
                due_s = self._clock() + _IDLE_LISTING_S
