"""DNS lookups keep working while lookups of other names hang."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.platforms import needs_linux

SERVICE = """
import asyncio
import os

from infra.runtime.process import run_service


async def serve(stop: asyncio.Event) -> None:
    loop = asyncio.get_running_loop()
    pending = [loop.create_task(loop.getaddrinfo(f"gone-{n}", 4222)) for n in range(8)]
    await asyncio.sleep(0)  # they begin
    found = await loop.getaddrinfo("localhost", 4222)
    assert not any(each.done() for each in pending), "they were to wait"
    print("found" if found else "not found", flush=True)
    os._exit(0)


run_service("lookups", serve)
"""


LEFT = """
import asyncio
import gc
import socket

from infra.runtime.process import run_service


async def serve(stop: asyncio.Event) -> None:
    for error in (socket.gaierror("no such name"), ValueError("a bug")):
        asyncio.get_running_loop().create_future().set_exception(error)
    gc.collect()


run_service("lookups", serve)
"""


@pytest.mark.slow
def test_a_failed_lookup_without_a_waiting_task_is_not_logged() -> None:
    run = subprocess.run(
        [sys.executable, "-c", LEFT],
        env=os.environ | {"PYTHONPATH": str(Path.cwd())},
        timeout=60,
        capture_output=True,
        text=True,
        check=False,
    )
    assert "a bug" in run.stderr
    assert "no such name" not in run.stderr


@pytest.mark.slow
@needs_linux("glibc's HOSTALIASES")
def test_hanging_lookups_do_not_block_others(tmp_path: Path) -> None:
    """For unknown names the C library reads HOSTALIASES, which never ends here."""
    os.mkfifo(tmp_path / "aliases")
    run = subprocess.run(
        [sys.executable, "-c", SERVICE],
        cwd=tmp_path,
        env=os.environ | {"HOSTALIASES": "aliases", "PYTHONPATH": str(Path.cwd())},
        timeout=60,
        capture_output=True,
        text=True,
        check=False,
    )
    assert run.stdout == "found\n", run.stderr
