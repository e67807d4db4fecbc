"""Creates an object with hedged requests (Dean and Barroso, "The Tail at Scale", 2013).

A bucket now and then leaves a request hanging until its timeout. Payments can't wait for that long.
"""

import asyncio
from contextlib import suppress
from typing import Final

from infra.backup.locations import Location
from infra.fail_stop import spawn
from infra.storage.daemon_threads import DaemonThreads

_in_upload_thread: Final = DaemonThreads(16, "cut").run
"""Parts and listings must not delay a cut. A request that hangs keeps its thread until it fails."""

_RESEND_S_MAX: Final = 2.0
_BYTES_PER_S: Final = 20_000_000
"""A large object gets more time, so that a copy doesn't compete with it for a slow link."""


async def create_hedged(location: Location, name: str, data: bytes, resend_s: float | None) -> None:
    """Like `Location.create`, but send the object again after `resend_s`, unless that is None."""
    if resend_s is None:
        await _in_upload_thread(_create, location, name, data)
        return
    attempts = set[asyncio.Task[None]]()
    try:
        while True:
            attempts.add(spawn(_in_upload_thread(_create, location, name, data), expected=OSError))
            done, _ = await asyncio.wait(
                attempts,
                timeout=resend_s + len(data) / _BYTES_PER_S,
                return_when=asyncio.FIRST_COMPLETED,
            )
            if done:
                errors = [each.exception() for each in done]
                if None not in errors:
                    done.pop().result()
                return
            resend_s = min(2 * resend_s, _RESEND_S_MAX)
    finally:
        for each in attempts:
            each.cancel()


def _create(location: Location, name: str, data: bytes) -> None:
    try:
        location.create(name, data)
    except FileExistsError:
        with suppress(FileNotFoundError):
            if location.get(name) == data:  # another attempt has stored it
                return
        raise
