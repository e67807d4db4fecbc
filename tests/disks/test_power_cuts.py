"""A power cut loses nothing that was acknowledged, unless the disk lies about its flushes."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

import aiohttp
import nats
import pytest

from ewallet.host.ports import free_loopback_ports
from tests.disks.file_systems import FileSystem
from tests.disks.volatile_disk import Command
from tests.support.journal_files import block_paths, stream_folders
from tests.support.single_server import single_server
from tests.system.bank import STALL_S_MAX, Bank, open_accounts, read_model
from tests.system.commands import ewallet
from tests.system.embedded_stack import Stack
from tests.system.journaled import Journaled, check_reported

pytestmark = pytest.mark.external

CUTS: Final = 5
PARTITIONS: Final = 2
CLIENTS: Final = 8
OUTCOMES: Final = 200
"""Between two power cuts. That is enough for a few snapshots, and for the backup to advance."""

# --- the wallet ---


@asynccontextmanager
async def running(stack: Stack) -> AsyncIterator[None]:
    try:
        stack.start()
        assert "NOT BACKED UP" not in stack.output
        async with asyncio.timeout(3 * STALL_S_MAX):
            yield
    finally:
        stack.end()


def verify_backup(stack: Stack, location: Path) -> None:
    secret = str(stack.data / "backup-secret")
    ewallet("verify", "--backup", location, EWALLET_BACKUP_SECRET_FILE=secret)
    ewallet("restore", location, "--check", EWALLET_BACKUP_SECRET_FILE=secret)


async def check_wallet_survives(
    disk: FileSystem, location: Path, cuts: int, *, is_lying: bool = False
) -> None:
    """Cut the power while clients pay. They retry every payment until it has an outcome."""
    (port,) = free_loopback_ports(1)
    stack = Stack(
        disk.path / "wallet",
        EWALLET_BACKUP=str(location),
        EWALLET_HTTP_PORT=str(port),
        EWALLET_PARTITIONS=str(PARTITIONS),
        EWALLET_SNAPSHOT_EVENTS="50",
    )
    with disk.mounted():
        await asyncio.to_thread(location.mkdir)
        async with running(stack):
            await open_accounts(stack.url)
            stack.stop()
    bank = Bank(stack.url)
    async with aiohttp.ClientSession() as session, asyncio.TaskGroup() as group:
        clients = [group.create_task(bank.run_client(session, n)) for n in range(CLIENTS)]
        for _ in range(cuts):
            with disk.powered(is_lying=is_lying) as power:
                async with running(stack):
                    await bank.reach(len(bank.reported) + OUTCOMES)
                    await asyncio.to_thread(power.cut, Command.CUT_IN_A_FLUSH)
            with disk.mounted():
                verify_backup(stack, location)  # before the wallet can repair it
        bank.is_over = True
        with disk.mounted():
            async with running(stack):
                await asyncio.gather(*clients)
                shown = await read_model(session, stack.url, bank)
                stack.stop()
            check_reported(Journaled([stack.events(n) for n in range(PARTITIONS)]), bank, shown)
            verify_backup(stack, location)


@pytest.mark.parametrize("backup_disk", ["same", "other"])
@pytest.mark.parametrize("kind", ["ext4", "xfs"])
async def test_a_wallet_starts_by_itself_with_every_payment_once_and_a_sound_backup(
    tmp_path: Path, kind: str, backup_disk: str
) -> None:
    """A backup that keeps its power must never be ahead, or the wallet would refuse to start."""
    disk = FileSystem(tmp_path, kind)
    parent = disk.path if backup_disk == "same" else tmp_path
    await check_wallet_survives(disk, parent / "backup", CUTS)


async def test_a_lying_disk_loses_payments(tmp_path: Path) -> None:
    disk = FileSystem(tmp_path, "ext4")
    with pytest.raises(ExceptionGroup) as failure:
        await check_wallet_survives(disk, disk.path / "backup", 1, is_lying=True)
    assert failure.group_contains(AssertionError, match=r"(?s)/transfers/t-")


# --- nats-server, which before 2.15.4 syncs a stream's new file but not its folder ---


async def is_new_block_kept(disk: FileSystem, stream: str, *, is_lying: bool = False) -> bool:
    """Cut the power as soon as NATS has acknowledged the first message in a new block file."""
    store = disk.path / "nats"
    with disk.mounted(), single_server(store) as server:
        async with await nats.connect(server.url) as client:
            await client.jetstream(timeout=STALL_S_MAX).add_stream(name=stream)
        (folder,) = stream_folders(store, stream)
    with disk.powered(is_lying=is_lying) as power, single_server(store) as server:
        async with await nats.connect(server.url) as client:
            while len(block_paths(folder)) < 2:
                last = await client.jetstream(timeout=STALL_S_MAX).publish(stream, bytes(500_000))
        power.cut(Command.CUT_NOW)
    with disk.mounted(), single_server(store) as server:
        async with await nats.connect(server.url) as client:
            found = await client.jetstream(timeout=STALL_S_MAX).stream_info(stream)
    return found.state.messages == last.seq


@pytest.mark.parametrize("kind", ["ext4", "xfs", "btrfs"])
async def test_nats_keeps_the_first_message_of_a_new_block_file(tmp_path: Path, kind: str) -> None:
    disk = FileSystem(tmp_path, kind)
    for number in range(CUTS):
        assert await is_new_block_kept(disk, f"honest-{number}")
    assert not await is_new_block_kept(disk, "lying", is_lying=True)
