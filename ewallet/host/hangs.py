"""Detects a child process that hangs.

A missing sign of life is not enough, because a process that loads a large snapshot or waits for a
slow disk gives none either. It must also be idle. So an endless loop goes undetected: from outside,
it looks like progress.

Probes are counted, not timed, so a machine that was suspended for a day has missed at most one.
"""

import asyncio
import os
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final

from infra.storage.paths import exists

PROBE_INTERVAL_S: Final = 2.0
IDLE_PROBES_MAX: Final = 15

_BUSY_STATES: Final = ("R", "D")
"""Runnable, and waiting for a disk: see proc_pid_stat(5)."""


async def await_hang(
    is_alive: Callable[[], bool], process_id: int, *, interval_s: float = PROBE_INTERVAL_S
) -> str:
    """Wait until a process hangs, and return the evidence for the log. `is_alive` may block."""
    idle_probes = 0
    while idle_probes < IDLE_PROBES_MAX:
        has_sign, _ = await asyncio.gather(asyncio.to_thread(is_alive), asyncio.sleep(interval_s))
        if has_sign or _may_be_busy(process_id):
            idle_probes = 0
        else:
            idle_probes += 1
    return f"it hangs: it has been idle without a sign of life for {idle_probes * interval_s:g} s"


def take_heartbeat(ready_file: Path) -> bool:
    """Return whether a service has touched its EWALLET_READY_FILE since the last call. Blocks."""
    try:
        is_touched = exists(ready_file) and ready_file.stat().st_mtime > 0
        ready_file.touch()
        os.utime(ready_file, (0, 0))
    except OSError:
        return True  # the service can't touch the file either, as on a full disk
    return is_touched


def _may_be_busy(process_id: int) -> bool:
    """Return False if all threads of a process sleep or are stopped. Only Linux tells."""
    states = []
    with suppress(OSError):  # a thread has just ended, or there is no /proc
        for thread in Path(f"/proc/{process_id}/task").iterdir():
            _, _, after_name = (thread / "stat").read_text().rpartition(")")
            states.append(after_name.split()[0])
        return any(state in _BUSY_STATES for state in states)
    return True
