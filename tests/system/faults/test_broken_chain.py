"""Every program detects an archived part that was altered or misplaced, despite valid checksums."""

import asyncio
import os
import re
import shutil
import time
from functools import partial
from pathlib import Path
from typing import Final

import aiohttp
import pytest
from msgspec import structs

from contracts.messages.frames import EVENT_FRAME
from contracts.slot_map import SlotMap
from ewallet.host.data_folder import DataFolder
from ewallet_client import AsyncWalletClient, UnavailableError
from infra.backup.archive import Archive
from infra.backup.locations import Folder
from tests.support.chained_frames import decode_event_frame
from tests.system.bank import PATIENT, STALL_S_MAX
from tests.system.commands import run
from tests.system.embedded_stack import Stack
from tests.system.faults.journal_checks import REFERENCE, await_parts, missing

pytestmark = [pytest.mark.server, pytest.mark.faults]

TRANSFERS: Final = 18_000
"""Enough for one archived part."""
AT_ONCE: Final = 500
ACCOUNTS: Final = [
    [name for name in "abcdefgh" if SlotMap(2).partition_of(name) == partition][:2]
    for partition in range(2)
]
"""A payer and a payee in each partition."""


async def test_no_program_reads_past_a_changed_or_misplaced_part(
    stack: Stack, tmp_path: Path
) -> None:
    location = DataFolder(stack.data).backup
    stack.configure(EWALLET_JOURNAL_KEEP="1MB", EWALLET_PARTITIONS="2")
    stack.configure(EWALLET_SNAPSHOT_EVENTS="300").start()
    async with AsyncWalletClient(stack.url, timeout_s=STALL_S_MAX) as client:
        await asyncio.gather(*(pay(client, *accounts) for accounts in ACCOUNTS))
    ours, theirs = sorted(await asyncio.to_thread(await_parts, location, 2))
    sound = ours.read_bytes()
    await asyncio.to_thread(await_deletions, stack)

    sequence = change_an_amount(Archive(Folder(location)), ours)
    broken = f"Partition 0: the hash chain of the journal EVT_0 is broken at sequence {sequence}:"
    commands = [
        ("backup", "export", tmp_path / "wallet.backup"),
        ("sql", "from accounts"),
    ]
    for command in commands:
        ended = await asyncio.to_thread(run, *command, "--data-dir", stack.data)
        assert (ended.returncode, broken in ended.stderr) == (os.EX_CONFIG, True), ended.stderr
        assert '"amount":"0.01"' not in ended.stdout
    assert not (tmp_path / "wallet.backup").exists()
    async with AsyncWalletClient(stack.url, timeout_s=STALL_S_MAX) as client:
        with pytest.raises(UnavailableError, match="journal_unreadable"):
            await client.events()
    stack.stop()
    await check_rejected(stack, broken)

    shutil.copy(theirs, ours)
    await check_rejected(stack, "Partition 0: its journal is unreadable from stream sequence 1 on")

    ours.write_bytes(sound)  # and nothing else has to be repaired
    async with AsyncWalletClient(stack.start().url, timeout_s=STALL_S_MAX) as client:
        assert (await client.account(ACCOUNTS[0][1]))["balance"] == f"{TRANSFERS}.00"


async def test_a_changed_part_whose_frames_nats_still_has_is_reported_and_stored_again(
    stack: Stack, tmp_path: Path
) -> None:
    """These are the runbook's steps for a broken hash chain, without an older copy of the part."""
    folder = DataFolder(stack.data)
    secret = {"EWALLET_BACKUP_SECRET_FILE": str(folder.backup_secret)}
    test_backup = partial(run, "restore", folder.backup, "--check", **secret)
    start_afresh = partial(run, "backup", "base", "--accept-loss", "--data-dir", stack.data)
    async with AsyncWalletClient(stack.start().url, timeout_s=STALL_S_MAX) as client:
        await pay(client, "ann", "bob")
    (part,) = await asyncio.to_thread(await_parts, folder.backup, 1)
    stack.stop()
    sound = part.read_bytes()
    change_an_amount(Archive(Folder(folder.backup)), part)
    assert "the hash chain is broken" in test_backup().stderr

    stack.start()
    ended = start_afresh()
    assert "needs no new base" in ended.stdout
    assert "can be restored" not in ended.stdout
    assert (ended.returncode, "Move the damaged part" in ended.stderr) == (os.EX_CONFIG, True)

    part.rename(tmp_path / "evidence")
    assert "can be restored" in start_afresh().stdout
    assert "is undamaged" in test_backup().stdout
    assert part.read_bytes() == sound


async def pay(client: AsyncWalletClient, payer: str, payee: str) -> None:
    for account_id in (payer, payee):
        await client.open_account(account_id, "USD", overdraft_limit="1000000.00")
    await client.transfer(payer, payee, "1.00", "USD", "t0")
    settings = {
        "from_account_id": payer,
        "to_account_id": payee,
        "amount": "1.00",
        "currency": "USD",
    }
    for first in range(1, TRANSFERS, AT_ONCE):
        numbers = range(first, min(first + AT_ONCE, TRANSFERS))
        batch = ({**settings, "transaction_id": f"t{n}", "reference": REFERENCE} for n in numbers)
        async for outcome in client.transfer_batch(batch):
            assert outcome["status"] == "completed"


def await_deletions(stack: Stack) -> None:
    """Wait until NATS no longer has the first part of either partition."""
    deadline, log = time.monotonic() + STALL_S_MAX, stack.data / "logs" / "writer.log"
    while log.read_text().count("is archived up to") < len(ACCOUNTS):
        assert time.monotonic() < deadline
        time.sleep(0.01)


def change_an_amount(archive: Archive, part: Path) -> int:
    """Change the first transfer in a part, and return its sequence."""
    journal = part.parent.name
    messages = list(archive.messages(journal, 1))
    frames = (decode_event_frame(message.data) for message in messages)
    at, frame = next(
        each for each in enumerate(frames) if hasattr(each[1].events[0], "amount_minor")
    )
    changed = structs.replace(frame, events=[structs.replace(frame.events[0], amount_minor=1)])
    messages[at] = structs.replace(messages[at], data=EVENT_FRAME.encode(changed))
    part.unlink()
    archive.store(journal, messages)
    return frame.first_sequence


async def check_rejected(stack: Stack, reason: str) -> None:
    """Start as on a new machine. Writer and reader must quarantine partition 0 only."""
    for folder in ("history", "high-water-marks", "logs"):
        shutil.rmtree(stack.data / folder)
    async with aiohttp.ClientSession(stack.start().url, headers=PATIENT) as session:
        while ("partition.0", "quarantined") not in (await missing(session) or []):
            pass
        async with session.get(f"/wallet/accounts/{ACCOUNTS[1][1]}") as response:
            assert (await response.json())["balance"] == f"{TRANSFERS}.00"
    stack.stop()
    for role in ("writer", "reader"):
        log = (stack.data / "logs" / f"{role}.log").read_text()
        assert reason in log
        assert not re.search(r"Partition 0: epoch \d+ opened", log)
