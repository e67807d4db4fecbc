"""The ready file shows a container's health check that a service works."""

import asyncio
import os
import signal
import subprocess
import sys
import time
from functools import partial
from pathlib import Path

import pytest

from ewallet.host.hangs import await_hang, take_heartbeat
from tests.support.platforms import needs_linux

DEADLINE_S = 60.0
SERVICE = """
import asyncio, sys
from infra.runtime.process import run_service, signal_ready

async def serve(stop):
    signal_ready()
    sys.stdin.readline()
    await stop.wait()

run_service("service", serve)
"""


def await_touch(ready: Path, than_ns: int) -> int:
    """Wait for the next touch of the file, and return its time."""
    deadline = time.monotonic() + DEADLINE_S
    while not ready.exists() or ready.stat().st_mtime_ns <= than_ns:
        if time.monotonic() > deadline:
            raise TimeoutError(f"{ready} was not touched")
        time.sleep(0.02)
    return ready.stat().st_mtime_ns


@pytest.mark.slow
def test_the_ready_file_is_touched_while_the_event_loop_runs(tmp_path: Path) -> None:
    ready = tmp_path / "ready"
    ready.touch()
    os.utime(ready, ns=(0, 0))  # left behind by a process that was killed
    with subprocess.Popen(
        [sys.executable, "-c", SERVICE],
        env=os.environ | {"EWALLET_READY_FILE": str(ready)},
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
    ) as service:
        first = await_touch(ready, 0)
        assert service.stdin is not None
        service.stdin.write(b"\n")  # until then the loop hangs
        service.stdin.flush()
        await_touch(ready, first)
        service.send_signal(signal.SIGTERM)
        assert service.wait(DEADLINE_S) == 0
    assert not ready.exists()


@pytest.mark.slow
@needs_linux("the states of threads in /proc")
def test_a_hung_event_loop_is_noticed_although_other_threads_still_run(tmp_path: Path) -> None:
    ready = tmp_path / "ready"
    with subprocess.Popen(
        [sys.executable, "-c", SERVICE],
        env=os.environ | {"EWALLET_READY_FILE": str(ready)},
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
    ) as service:
        try:
            await_touch(ready, 0)
            hang = await_hang(partial(take_heartbeat, ready), service.pid, interval_s=0.15)
            assert "it hangs" in asyncio.run(asyncio.wait_for(hang, DEADLINE_S))
        finally:
            service.kill()
