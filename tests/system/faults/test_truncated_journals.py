"""Most of a wallet's journal moves from NATS to the archive, and nothing is lost."""

import asyncio
import shutil
from pathlib import Path
from typing import Final

import pytest

from ewallet.host.data_folder import DataFolder
from ewallet_client import AsyncWalletClient
from rig.polling import until
from tests.system.bank import STALL_S_MAX
from tests.system.commands import ewallet
from tests.system.embedded_stack import Stack
from tests.system.faults.journal_checks import REFERENCE, await_parts

pytestmark = [pytest.mark.server, pytest.mark.faults]
TRANSFERS: Final = 34_000
CLIENTS: Final = 4
AT_ONCE: Final = 500


async def test_a_wallet_works_with_a_truncated_journal_and_an_archive(
    stack: Stack, tmp_path: Path
) -> None:
    own = DataFolder(stack.data).backup
    stack.configure(EWALLET_JOURNAL_KEEP="1MB").start()
    async with AsyncWalletClient(stack.url, timeout_s=STALL_S_MAX) as client:
        for account_id in ("a", "b"):
            await client.open_account(account_id, "USD", overdraft_limit="1000000.00")
        paying = asyncio.create_task(_pay(client))
        (part,) = await asyncio.to_thread(await_parts, own, 1)
        stack.kill("writer")  # while it truncates the journal, or right after
        await paying
        await asyncio.to_thread(await_parts, own, 2)
    log = DataFolder(stack.data).log("writer")
    await asyncio.to_thread(until, log.read_text, lambda text: "is archived up to" in text)
    stack.kill_everything()

    other = tmp_path / "another disk"
    assert "copy everything" in stack.configure(EWALLET_BACKUP=str(other)).refuses_to_start()
    own.rename(other)
    shutil.rmtree(stack.data / "history")  # as on new disks: writer and reader read everything
    part = other / part.relative_to(own)
    content = part.read_bytes()
    part.write_bytes(bytes([content[0] ^ 1]) + content[1:])
    await _check(stack.start())
    lines = ewallet("follow", "--from-start", "--until-now", "--url", stack.url)
    assert lines.count('"transfer_completed"') == TRANSFERS
    assert part.read_bytes() == content
    file = tmp_path / "wallet.backup"
    ewallet("backup", "export", file, "--data-dir", stack.data)
    stack.stop()
    assert f"is backed up to {other}" in stack.configure(EWALLET_BACKUP="").refuses_to_start()

    restored = Stack(tmp_path / "restored")
    ewallet("restore", file, "--data-dir", restored.data)
    try:
        await _check(restored.keep().start())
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
