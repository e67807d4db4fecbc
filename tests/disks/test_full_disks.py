"""After a disk has been full for a minute, the wallet resumes by itself and has lost nothing."""

import asyncio
import os
import re
from collections import defaultdict
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Final

import aiohttp
import psutil
import pytest

from ewallet.host.data_folder import DataFolder
from infra.fail_stop import ABORTING
from tests.disks.file_systems import FileSystem
from tests.support.restarts import PLANNED_ON_A_FULL_DISK
from tests.system.bank import STALL_S_MAX, Bank, open_accounts, read_model
from tests.system.embedded_stack import Stack
from tests.system.journaled import Journaled, check_branches, check_reported

pytestmark = pytest.mark.external

PARTITIONS: Final = 2
CLIENTS: Final = 8
OUTCOMES: Final = 100
"""Before the disk fills, and after it has room again. That is enough for a few snapshots."""
FULL_S: Final = 60.0
POLL_S: Final = 0.1
TICK_S: Final = 0.01
"""The resolution of a process's start time."""

Starts = dict[tuple[str, ...], set[float]]
"""For each command line, when its processes started."""


def fill(ballast: Path) -> None:
    """Grow a file until its disk is full."""
    with ballast.open("ab") as file:
        for size in (2**bits for bits in range(30, 11, -1)):
            with suppress(OSError):
                while True:
                    os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, size)


async def keep_full(stack: Stack) -> Starts:
    """Take all free space for a minute, including what is freed. Return the children's starts."""
    ballast = stack.data / "ballast"
    starts: Starts = defaultdict(set)
    clock = asyncio.get_running_loop().time
    ends_s = clock() + FULL_S
    while clock() < ends_s:
        await asyncio.to_thread(fill, ballast)
        for pid in stack.children():
            with suppress(psutil.NoSuchProcess):
                child = psutil.Process(pid)
                command = tuple(child.cmdline())
                if command and "up" not in command:  # it may be exiting, or just forked
                    starts[command].add(child.create_time())
        await asyncio.sleep(POLL_S)
    ballast.unlink()
    return starts


async def check_resumes(stack: Stack) -> Starts:
    """Fill the data folder's disk while clients pay. They retry until they have an outcome."""
    stack.configure(EWALLET_PARTITIONS=str(PARTITIONS), EWALLET_SNAPSHOT_EVENTS="50")
    stack.plan_restarts(*PLANNED_ON_A_FULL_DISK)
    try:
        bank = Bank(stack.start().url)
        await open_accounts(stack.url)
        async with aiohttp.ClientSession() as session:
            async with asyncio.timeout(FULL_S + 3 * STALL_S_MAX), asyncio.TaskGroup() as clients:
                for number in range(CLIENTS):
                    clients.create_task(bank.run_client(session, number))
                await bank.reach(OUTCOMES)
                starts = await keep_full(stack)
                await bank.reach(len(bank.reported) + OUTCOMES)
                bank.is_over = True
            shown = await read_model(session, stack.url, bank)
        stack.stop()
    finally:
        stack.end()
    for command, times_s in starts.items():
        gaps_s = [later - earlier for earlier, later in pairwise(sorted(times_s))]
        assert all(gap_s >= 1 - 2 * TICK_S for gap_s in gaps_s), command
    journaled = Journaled([stack.events(partition) for partition in range(PARTITIONS)])
    check_branches(journaled)
    check_reported(journaled, bank, shown)
    verified = stack.verify()
    assert verified.returncode == 0, verified.stdout + verified.stderr
    return starts


@pytest.mark.parametrize("kind", ["ext4", "btrfs"])
async def test_a_wallet_resumes_after_its_only_disk_was_full(kind: str, tmp_path: Path) -> None:
    disk = FileSystem(tmp_path, kind)
    with disk.mounted():
        stack = Stack(disk.path)
        await check_resumes(stack)
        assert "it has stopped storing" in stack.errors(), "NATS has never met the full disk"


async def test_services_that_cannot_write_their_high_water_marks_restart_until_they_can(
    tmp_path: Path,
) -> None:
    """Btrfs needs free space even to overwrite a file. NATS has its own disk, as in a cluster."""
    disk = FileSystem(tmp_path, "btrfs")
    (tmp_path / "nats").mkdir()
    with disk.mounted():
        DataFolder(disk.path).store.symlink_to(tmp_path / "nats")
        stack = Stack(disk.path, EWALLET_LOG_TO_STDERR="1")
        starts = await check_resumes(stack)
    assert max(map(len, starts.values())) > 2
    assert re.search(rf"{ABORTING}.*(\n .*)*high_water_mark.py", stack.errors())
