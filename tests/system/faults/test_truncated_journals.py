"""Most of a wallet's journal moves from NATS to the archive, and nothing is lost."""

import asyncio
import re
import shutil
from pathlib import Path
from typing import Final

import pytest

from ewallet_client import AsyncWalletClient
from tests.system.bank import STALL_S_MAX
from tests.system.commands import ewallet
from tests.system.embedded_stack import Stack
from tests.system.faults.journal_checks import REFERENCE, await_parts

pytestmark = [pytest.mark.server, pytest.mark.faults]
TRANSFERS: Final = 34_000
CLIENTS: Final = 4
AT_ONCE: Final = 500


async def test_a_wallet_works_with_a_truncated_journal_and_an_archive(
    stack: Stack, disks: tuple[Path, Path], tmp_path: Path
) -> None:
    first, second = disks
    archive = {"EWALLET_ARCHIVE": f"{first},{second}", "EWALLET_JOURNAL_KEEP": "1MB"}
    stack.configure(**archive).start()
    async with AsyncWalletClient(stack.url, timeout_s=STALL_S_MAX) as client:
        for account_id in ("a", "b"):
            await client.open_account(account_id, "USD", overdraft_limit="1000000.00")
        paying = asyncio.create_task(_pay(client))
        (part,) = await asyncio.to_thread(await_parts, second, 1)
        stack.kill("writer")  # while it truncates the journal, or right after
        await paying
        await asyncio.to_thread(await_parts, second, 2)
    stack.kill_everything()

    shutil.rmtree(stack.data / "history")  # as on new disks: writer and reader read everything
    part = first / part.relative_to(second)
    content = part.read_bytes()
    part.write_bytes(content[: len(content) // 2])
    await _check(stack.start())
    lines = ewallet("follow", "--from-start", "--until-now", "--url", stack.url)
    assert lines.count('"transfer_completed"') == TRANSFERS
    assert part.read_bytes() == content
    stack.stop()

    shutil.rmtree(stack.data / "history")
    away = first.rename(first.with_name("away"))
    await _check(stack.start())
    file = tmp_path / "wallet.backup"
    ewallet("backup", "export", file, "--data-dir", stack.data, **archive)
    stack.stop()
    away.rename(first)
    output = stack.configure(EWALLET_ARCHIVE="").refuses_to_start()
    assert re.search("Set EWALLET_ARCHIVE to|with EWALLET_ARCHIVE, set it", output), output
    stack.configure(**archive)  # for the `ewallet verify` at the end

    ewallet("restore", file, "--data-dir", tmp_path / "restored", **archive)
    restored = Stack(tmp_path / "restored", **archive)
    try:
        await _check(restored.start())
        await asyncio.to_thread(await_parts, second, 3)  # beside those of the first wallet
    finally:
        restored.end()


async def _pay(client: AsyncWalletClient) -> None:
    async def pay(first: int) -> None:
        for begin in range(first, TRANSFERS, CLIENTS * AT_ONCE):
            numbers = range(begin, begin + AT_ONCE)
            async for outcome in client.transfer_batch(map(_transfer, numbers)):
                assert outcome["status"] == "completed"

    await asyncio.gather(*(pay(number * AT_ONCE) for number in range(CLIENTS)))


def _transfer(number: int) -> dict[str, str]:
    return {
        "transaction_id": f"t{number}",
        "from_account_id": "a",
        "to_account_id": "b",
        "amount": "1.00",
        "currency": "USD",
        "reference": REFERENCE,
    }


async def _check(stack: Stack) -> None:
    """Check that the wallet knows everything from its first transfer on."""
    async with AsyncWalletClient(stack.url, timeout_s=STALL_S_MAX) as client:
        assert (await client.account("b"))["balance"] == f"{TRANSFERS}.00"
        assert (await client.recorded_transfer("a", "t0"))["status"] == "completed"
