"""The check that each start of `ewallet up` must pass before the wallet pays.

A data folder may be a disk's earlier snapshot, or belong to a wallet that a restore has replaced.
Only the backup can tell. While the backup can't be read, only the proxies start, and `/readyz` says
why. Writers don't make this check, because the restart of one must not stop a running wallet.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from typing import Final

from contracts.messages.status import WriterStatus, encode_status
from contracts.subjects import SLOT_MAP_SUBJECT, status_subject
from ewallet.host.error_boundary import ErrorBoundary
from infra.broker.port import Broker, BrokerError, FatalBrokerError
from infra.recovery.divergence import DivergenceCheck
from infra.runtime.process import FATAL_ERRORS

_LOG = logging.getLogger("ewallet")

_RETRY_S: Final = 1.0
_WAITING: Final = (
    "Payments wait until the backup can be read, because this data folder may be an old copy. Mount"
    " or reach the backup's location. If you can't, see"
    " \"If the backup's disk isn't mounted\" in docs/operate/backup.md."
)


class StartCheck:
    """Compares the data folder with its backup, and decides when the wallet may pay."""

    def __init__(
        self,
        divergence: DivergenceCheck | None,
        connect: Callable[[], Awaitable[Broker]],
        *,
        is_waived: bool,
    ) -> None:
        """Without `divergence`, there is nothing to compare.

        A wallet whose check `is_waived` pays meanwhile, and still stops if the check fails later.
        """
        self.may_pay = asyncio.Event()
        self._divergence = divergence
        self._connect = connect
        self._is_waived = is_waived

    async def begin(self) -> None:
        """Make the first attempt, which takes seconds. Raise FatalError if the check fails."""
        if self._divergence:
            await retry(self._attempt, "the journals")
        if not (self._divergence and self._divergence.owed.is_set()):
            self.may_pay.set()
        elif self._is_waived:
            _LOG.warning("The wallet pays unchecked, as --skip-backup-check allows.")
            self.may_pay.set()
        else:
            _LOG.warning("%s", _WAITING)

    async def finish(self, stop: asyncio.Event) -> None:
        """Repeat a check that had no result. If it fails, set `stop` and raise FatalError."""
        if self._divergence is None:
            return
        await self._divergence.owed.wait()
        try:
            async with AsyncExitStack() as stack:
                if not self._is_waived:
                    await retry(lambda: self._report_wait(stack), "NATS")
                while self._divergence.owed.is_set():
                    await asyncio.sleep(_RETRY_S)
                    await retry(self._attempt, "the journals")
        except FATAL_ERRORS:
            stop.set()
            raise
        _LOG.info("The data folder has passed the check against its backup.")
        self.may_pay.set()

    async def _attempt(self) -> None:
        assert self._divergence is not None  # noqa: S101 - a bug
        broker = await self._connect()
        try:
            if await broker.value(SLOT_MAP_SUBJECT) is not None:
                await self._divergence.attempt(broker)
        except FatalBrokerError:  # the services must start, to report the damage
            self._divergence.owed.clear()
        finally:
            await broker.close()

    async def _report_wait(self, stack: AsyncExitStack) -> None:
        """Respond to the proxies' status requests in the writers' place, until `stack` closes."""

        async def respond(_request: bytes) -> bytes:
            return encode_status(WriterStatus("up", [], [], awaits_backup_check=True))

        broker = await self._connect()
        stack.push_async_callback(broker.close)
        await broker.serve(status_subject("writer"), respond)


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
