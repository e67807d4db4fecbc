"""A service's heartbeat: the file that EWALLET_READY_FILE names.

The event loop asks for each touch, so the file goes stale if the loop hangs. A thread carries it
out, so a disk that stalls doesn't block the loop.
"""

import asyncio
import logging
from concurrent.futures import Future
from contextlib import suppress
from contextvars import copy_context
from pathlib import Path
from typing import Final

from infra.fail_stop import fail_stop
from infra.storage.daemon_threads import DaemonThreads

_log = logging.getLogger(__name__)

_HEARTBEAT_S: Final = 1.0
_REMOVAL_S_MAX: Final = 5.0


class ReadyFile:
    """A file that exists, and is touched every second, while this process is ready."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._thread = DaemonThreads(1, "ready-file")
        """Only one, so that no touch can overtake the removal."""
        self._touching: Future[None] | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._last_error = ""

    @fail_stop
    def keep_touching(self) -> None:
        """Touch the file now and every second, except while the last touch still waits."""
        if self._touching is None or self._touching.done():
            self._touching = self._thread.submit(copy_context().run, self._touch)
        self._timer = asyncio.get_running_loop().call_later(_HEARTBEAT_S, self.keep_touching)

    async def remove(self) -> None:
        """Stop touching the file, and delete it unless its disk stalls.

        Raise OSError if the deletion fails.
        """
        if self._timer:
            self._timer.cancel()
        with suppress(TimeoutError):
            async with asyncio.timeout(_REMOVAL_S_MAX):
                await self._thread.run(self._path.unlink, missing_ok=True)

    @fail_stop
    def _touch(self) -> None:
        try:
            self._path.touch()
        except OSError as error:
            if str(error) != self._last_error:
                self._last_error = str(error)
                _log.warning("EWALLET_READY_FILE can't be touched, so check its disk: %s", error)
