"""A disk that stalls stops only what must write to it."""

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import aiohttp
import pytest

from ewallet.host.data_folder import DataFolder
from ewallet.host.hangs import IDLE_PROBES_MAX, PROBE_INTERVAL_S
from rig.polling import until
from tests.disks.file_systems import FileSystem, hung_mount
from tests.system.bank import STALL_S_MAX, some_transfers
from tests.system.embedded_stack import Stack

pytestmark = pytest.mark.external

READ_INTERVAL_S: Final = 0.2
READS: Final = int(1.3 * IDLE_PROBES_MAX * PROBE_INTERVAL_S / READ_INTERVAL_S)
"""They take longer than `ewallet up` needs to replace a child that hangs."""


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[FileSystem]:
    disk = FileSystem(tmp_path, "ext4")
    with disk.mounted():
        yield disk


async def check_reads(url: str, *paths: str) -> None:
    async with aiohttp.ClientSession(url, timeout=aiohttp.ClientTimeout(STALL_S_MAX)) as session:
        for _ in range(READS):
            for path in paths:
                async with session.get(path) as response:
                    assert response.status == 200, await response.text()
            await asyncio.sleep(READ_INTERVAL_S)


async def test_a_frozen_data_disk_stops_no_read_and_kills_no_child(disk: FileSystem) -> None:
    stack = Stack(disk.path / "wallet")
    try:
        await some_transfers(stack.start().url, 1)
        until(DataFolder(stack.data).log("backup").read_text, lambda log: "up to date" in log)
        children = stack.children()
        with disk.frozen():
            await check_reads(stack.url, "/wallet/accounts/b", "/healthz")
            # A write that waits makes the services log warnings, to the frozen disk.
            paying = asyncio.create_task(some_transfers(stack.url, 2))
            await check_reads(stack.url, "/wallet/accounts/b?consistency=stale", "/healthz")
            assert not paying.done()
        await paying
        assert stack.children() == children
        stack.stop()
    finally:
        stack.end()


async def test_the_backup_service_reports_its_frozen_disk_and_then_catches_up(
    disk: FileSystem, tmp_path: Path
) -> None:
    location = disk.path / "backup"
    location.mkdir()
    stack = Stack(tmp_path / "wallet", EWALLET_BACKUP=str(location), EWALLET_BACKUP_WAIT="0")
    try:
        read_log = DataFolder(stack.start().data).log("backup").read_text
        until(read_log, lambda log: "up to date" in log)
        children = stack.children()
        with disk.frozen():
            await some_transfers(stack.url, 3)
            until(read_log, lambda log: "Nothing was copied" in log)
        until(read_log, lambda log: "up to date" in log.partition("Nothing was copied")[2])
        assert stack.children() == children
        stack.stop()
        stack.start().stop()  # the abandoned cut doesn't look like another copy's
    finally:
        stack.end()


def test_a_backup_service_that_starts_on_a_hung_mount_says_so_until_it_is_back(
    tmp_path: Path,
) -> None:
    location = tmp_path / "backup"
    location.mkdir()
    stack = Stack(tmp_path / "wallet", EWALLET_BACKUP=str(location), EWALLET_BACKUP_WAIT="0")
    try:
        read_log = DataFolder(stack.start().data).log("backup").read_text
        until(read_log, lambda log: "up to date" in log)
        stack.plan_restarts("backup exited with code 1 .* doesn't respond")
        with hung_mount(location):
            stack.kill("backup")
            until(read_log, lambda log: "doesn't respond" in log)
            asyncio.run(some_transfers(stack.url, 1))
        until(read_log, lambda log: "up to date" in log.partition("doesn't respond")[2])
    finally:
        stack.end()
