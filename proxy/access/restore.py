"""A proxy's view of its wallet's restore. See `infra.broker.restore_record`."""

import asyncio
from contextlib import suppress
from typing import Final

import msgspec

from contracts.subjects import FINISH_RESTORE_SUBJECT
from infra.broker.port import Broker, BrokerError
from infra.broker.restore_record import FinishResponse, read_restore_record
from proxy.problems import (
    OLD_WALLET_NOT_RETIRED,
    RESTORE_NOT_KEPT,
    UNAVAILABLE,
    Problem,
    RestoreState,
)

_REFRESH_S: Final = 2.0
"""A proxy may outlive its wallet, if the NATS servers are emptied and restored beneath it."""
_UNFINISHED_REFRESH_S: Final = 0.2
"""The status and `/readyz` read the state without asking for a load."""
_FINISH_S_MAX: Final = 25.0
"""The backup service may watch for 13 s whether the old wallet still runs."""


class RestoreWatch:
    """Follows the record of the restore. Without a broker, the wallet was never restored."""

    def __init__(self, broker: Broker | None = None) -> None:
        self.state: RestoreState | None = None
        """None if the wallet was never restored. It may lag: see `current`."""
        self.is_rehearsal = False
        """Whether writes are rejected. It may lag too. A rehearsal's `state` is `unfinished`,
        because clients take that word to mean that payments may be missing.
        """
        self._broker = broker
        self._next_load: asyncio.Event | None = None
        """Is set after the first load that has yet to start. None until `run` is called."""
        self._load_wanted = asyncio.Event()
        """Wakes `run`. Callers that arrive during a load share the next one."""

    @property
    def is_unfinished(self) -> bool:
        """Whether the restore was unfinished at the last look."""
        return self.state == "unfinished"

    async def current(self) -> RestoreState | None:
        """Return the state. An unfinished one is read again, so that a finish shows at once."""
        if self.is_unfinished and self._next_load is not None:
            self._load_wanted.set()
            with suppress(TimeoutError):
                async with asyncio.timeout(_REFRESH_S):
                    await self._next_load.wait()
        return self.state

    async def check_kept(self) -> None:
        """Raise Problem if the wallet is a rehearsal. Without a fresh record, it stays one."""
        await self.current()
        if self.is_rehearsal:
            raise Problem(RESTORE_NOT_KEPT)

    async def load(self) -> None:
        """Read the record. Raise BrokerError if that fails."""
        record = await read_restore_record(self._broker) if self._broker else None
        if record is not None:
            self.state = "finished" if record.is_finished else "unfinished"
            self.is_rehearsal = record.is_rehearsal

    async def run(self) -> None:
        """Keep `state` current until cancelled."""
        self._next_load = asyncio.Event()
        while True:
            with suppress(TimeoutError):
                refresh_s = _UNFINISHED_REFRESH_S if self.is_unfinished else _REFRESH_S
                await asyncio.wait_for(self._load_wanted.wait(), refresh_s)
            self._load_wanted.clear()
            loaded = self._next_load
            self._next_load = asyncio.Event()
            with suppress(BrokerError):
                await self.load()
            loaded.set()

    async def finish(self) -> None:
        """Have the backup service finish an unfinished restore. Raise Problem if it doesn't."""
        if self._broker is None or not self.is_unfinished:
            return
        try:
            data = await self._broker.request(FINISH_RESTORE_SUBJECT, b"", timeout_s=_FINISH_S_MAX)
        except BrokerError as error:
            why = "The backup service did not respond. Retry, or run `ewallet finish-restore`."
            raise Problem(UNAVAILABLE, why) from error
        response = msgspec.json.decode(data, type=FinishResponse)
        if not response.is_finished:
            raise Problem(OLD_WALLET_NOT_RETIRED, response.message)
        self.state = "finished"
        self.is_rehearsal = False
