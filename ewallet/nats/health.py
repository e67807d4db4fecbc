"""Tells when the embedded nats-server needs a restart.

After a failed write, as on a full disk, nats-server freezes the stream or turns JetStream off. It
stays that way until it is restarted, even if the disk has room again.
"""

import asyncio
import shutil
from contextlib import suppress
from typing import Final

from ewallet.host.error_boundary import ErrorBoundary
from ewallet.nats.configuration import NatsSettings
from infra.broker.nats.monitoring import StatusError, fetch

_INTERVAL_S: Final = 5.0
_FREE_BYTES_MIN: Final = 4 * 2**20
"""With less, a new server would fail again at once, and the old one still serves reads."""
_WRITE_FAILURES: Final = ("write error", "JetStream not enabled")
"""What `/healthz` says after a failed write."""


def responds(settings: NatsSettings) -> bool:
    """Return whether the server responds to a health check, even with an error. Blocks."""
    try:
        _health_error(settings)
    except OSError:
        return False
    return True


async def await_curable_failure(settings: NatsSettings, _process_id: int) -> str:
    """Wait until the server has failed to write and its disk has room. Return that for the log.

    Other errors, such as one damaged journal, would survive a restart, which would only interrupt
    the other partitions. They count only if the disk has been full since the server started.
    """
    has_been_full = False
    # The caller would retry after an error too, but a new call would forget `has_been_full`.
    boundary = ErrorBoundary("The health check of nats-server")
    while True:
        # A server that doesn't respond may be busy: see `await_hang`.
        with boundary, suppress(OSError):
            error = await asyncio.to_thread(_health_error, settings)
            usage = await asyncio.to_thread(shutil.disk_usage, settings.store)
            is_write_failure = any(phrase in error for phrase in _WRITE_FAILURES)
            if usage.free < _FREE_BYTES_MIN:
                has_been_full = True
            elif is_write_failure or (error and has_been_full):
                return f"it has stopped storing messages, and its disk has room now ({error})"
        await asyncio.sleep(_INTERVAL_S)


def _health_error(settings: NatsSettings) -> str:
    """Return why the server is unhealthy, or "". Blocks. Raise OSError if it doesn't respond."""
    try:
        fetch(f"{settings.monitor_url}/healthz")
    except StatusError as error:
        return str(error)
    return ""
