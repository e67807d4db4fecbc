"""The check that each start of `ewallet up` must pass before the wallet pays.

A data folder may be a disk's earlier snapshot, or belong to a wallet that a restore has replaced.
Only the backup can tell. Until it has, no writer runs, readers serve only stale reads, and
`/readyz` says why. Writers don't make this check, because the restart of one must not stop a
running wallet.

Only a restore undoes a finalization, so an upgrade is finalized once the backup has passed the
whole check. A wallet older than OLDEST_COMPATIBLE can't run unfinalized, so it is finalized as soon
as it may pay.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from typing import Final

from contracts.messages.status import WriterStatus, encode_status
from contracts.partitions import all_partitions
from contracts.subjects import SLOT_MAP_SUBJECT, status_subject
from contracts.versions import OLDEST_COMPATIBLE
from ewallet.embedded.location_check import LocationCheck, Result
from ewallet.embedded.promise import Promise
from ewallet.host.error_boundary import ErrorBoundary
from infra.broker.nats.broker import NatsBroker
from infra.broker.nats.reader_consumers import serve_reader_consumers
from infra.broker.port import BrokerError, FatalBrokerError
from infra.broker.slot_map import read_cluster_version
from infra.runtime.process import FATAL_ERRORS

_LOG = logging.getLogger("ewallet")

_RETRY_S: Final = 1.0
_PAUSE_S_MAX: Final = 30.0
_BACKOFF: Final = 1.1
"""The pause between attempts grows by this factor, because a bucket charges for each."""
_WAITING: Final = (
    "Payments wait until the backup has passed its check, and then start by themselves. See"
    ' "If the backup is unavailable" in docs/operate/backup.md.'
)


class StartCheck:
    """Repeats the check of the backup until it passes, and decides what may run meanwhile."""

    def __init__(
        self,
        location: LocationCheck | None,
        connect: Callable[[], Awaitable[NatsBroker]],
        finalize: Callable[[], Awaitable[None]],
        promise: Promise,
        *,
        partition_count: int,
        is_waived: bool,
    ) -> None:
        """Without `location`, there is nothing to check. `finalize` turns this release on.

        A wallet whose check `is_waived` pays meanwhile, and still stops if the check fails later.
        """
        self.may_pay = asyncio.Event()
        self.before_paying: list[Callable[[], None]] = []
        """These are called just before `may_pay` is set."""
        self.if_on_data_disk: list[Callable[[], None]] = []
        """Also called before `may_pay` is set, but only if the location is on the data disk."""
        self._location = location
        self._connect = connect
        self._finalize = finalize
        self._promise = promise
        self._partition_count = partition_count
        self._is_waived = is_waived
        self._has_begun = asyncio.Event()
        self._result = Result.UNCHECKED
        self._can_run_unfinalized = False
        """Whether NATS has a wallet that this release's services can serve without an upgrade."""
        self._pause_s = _RETRY_S

    async def begin(self) -> None:
        """Return when the proxies and readers may start. Raise FatalError if the check fails.

        That takes one attempt, unless the wallet is new or too old to serve while it waits.
        """
        await self._advance()
        if not self.may_pay.is_set():
            _LOG.warning("%s", _WAITING)
        elif self._result is Result.UNCHECKED:
            _LOG.warning("The wallet pays unchecked, as --skip-backup-check allows.")
        while not (self.may_pay.is_set() or self._can_run_unfinalized):
            await self._advance_later()
        self._has_begun.set()

    async def finish(self, stop: asyncio.Event) -> None:
        """Repeat a check that has not passed. If it fails, set `stop` and raise FatalError."""
        await self._has_begun.wait()
        has_passed_at_once = self._result is Result.PASSED
        if has_passed_at_once:
            return
        try:
            async with AsyncExitStack() as stack:
                if not self.may_pay.is_set():
                    await retry(lambda: self._stand_in_for_writers(stack), "NATS")
                while not self.may_pay.is_set():
                    await self._advance_later()
            while self._result is not Result.PASSED:
                await self._advance_later()
        except FATAL_ERRORS:
            stop.set()
            raise
        _LOG.info("The data folder has passed the check against its backup.")

    async def _advance_later(self) -> None:
        await asyncio.sleep(self._pause_s)
        self._pause_s = min(self._pause_s * _BACKOFF, _PAUSE_S_MAX)
        await self._advance()

    async def _advance(self) -> None:
        """Make an attempt, and take the steps that its result allows."""
        await retry(self._attempt, "the journals")
        if self._result is Result.UNCHECKED and not self._is_waived:
            return
        if self._result is Result.PASSED or not self._can_run_unfinalized:
            await retry(self._finalize, "the cluster version")
        if not self.may_pay.is_set():
            self._begin_paying()

    def _begin_paying(self) -> None:
        callbacks = self.before_paying
        if self._location and self._location.is_on_data_disk:
            callbacks = callbacks + self.if_on_data_disk
        for callback in callbacks:
            callback()
        self.may_pay.set()

    async def _attempt(self) -> None:
        self._result = Result.UNCHECKED
        broker = await self._connect()
        try:
            result = await self._check_location(broker)
            may_go_on = result is not Result.UNCHECKED or self._is_waived
            if may_go_on and await self._promise.settle(broker):
                self._result = result
        finally:
            await broker.close()

    async def _check_location(self, broker: NatsBroker) -> Result:
        try:
            if await broker.value(SLOT_MAP_SUBJECT) is not None:
                self._can_run_unfinalized = await read_cluster_version(broker) >= OLDEST_COMPATIBLE
            return await self._location.attempt(broker) if self._location else Result.PASSED
        except FatalBrokerError:  # the services must start, to report why they can't run
            return Result.PASSED

    async def _stand_in_for_writers(self, stack: AsyncExitStack) -> None:
        """Tell the proxies why payments wait, and let readers consume, until `stack` closes."""

        async def respond(_request: bytes) -> bytes:
            return encode_status(WriterStatus("up", [], [], awaits_backup_check=True))

        broker = await self._connect()
        stack.push_async_callback(broker.close)
        await broker.serve(status_subject("writer"), respond)
        await serve_reader_consumers(broker, all_partitions(self._partition_count))


async def retry(step: Callable[[], Awaitable[None]], awaited: str) -> None:
    """Repeat a step of the start until it succeeds. Raise FatalError if the step does."""
    boundary = ErrorBoundary(f"The check of {awaited}")
    while True:
        with boundary:
            try:
                await step()
            except FatalBrokerError:
                return  # the services report it
            except BrokerError as error:
                _LOG.warning("waiting for %s: %s", awaited, error)
            else:
                return
        await asyncio.sleep(_RETRY_S)
