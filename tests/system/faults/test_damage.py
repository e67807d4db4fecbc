"""If a stopped wallet's journal is corrupted, the next start quarantines that partition."""

import shutil
from pathlib import Path

import aiohttp
import pytest

from contracts.messages.events import TransferCompleted
from contracts.slot_map import SlotMap
from tests.system.bank import PATIENT, some_transfers
from tests.system.embedded_stack import Stack
from tests.system.faults.journal_checks import missing

pytestmark = [pytest.mark.server, pytest.mark.faults]


def last_block(stack: Stack, partition: int) -> Path:
    (block,) = (stack.data / "nats").rglob(f"streams/EVT_{partition}/msgs/*.blk")
    return block


def damages(sound: bytes) -> list[bytes]:
    """Return a block with a flipped bit in the last transfer, and a truncated block."""
    at = sound.rindex(b"USD")
    return [sound[:at] + bytes([sound[at] ^ 4]) + sound[at + 1 :], sound[:-10]]


async def test_a_wallet_refuses_to_start_with_a_corrupt_journal(stack: Stack) -> None:
    stack.start()
    await some_transfers(stack.url, 5)
    stack.kill_everything()
    check_damage_is_rejected(stack)
    stack.start().stop()
    shutil.rmtree(stack.data / "history")  # a start reads only what follows the snapshots
    check_damage_is_rejected(stack)
    events = stack.events()
    assert sum(isinstance(event, TransferCompleted) for event in events) == 5


def check_damage_is_rejected(stack: Stack) -> None:
    """Damage a stopped wallet's journal, check that it does not start, and restore the journal."""
    # Only this journal: the coordinator may begin an epoch before the wallet gives up.
    store, copy = last_block(stack, 0).parents[1], stack.data / "copy"
    sound = last_block(stack, 0).read_bytes()
    shutil.copytree(store, copy)
    for damaged in damages(sound):
        last_block(stack, 0).write_bytes(damaged)
        output = stack.refuses_to_start()
        assert "EVT_0" in output
        assert "Repair a journal" in output or "restore the newest backup" in output
        shutil.rmtree(store)
        shutil.copytree(copy, store)
    shutil.rmtree(copy)


async def test_a_damaged_partition_keeps_no_other_from_starting(
    stack: Stack, tmp_path: Path
) -> None:
    stack.configure(EWALLET_PARTITIONS="2").start()
    names = {SlotMap(2).partition_of(name): name for name in ("a", "b")}
    assert names.keys() == {0, 1}
    await some_transfers(stack.url, 3)
    stack.stop()
    block = last_block(stack, 1)
    journal = block.parents[1]
    copy = shutil.copytree(journal, tmp_path / "copy")
    block.write_bytes(block.read_bytes()[:-10])
    for _ in range(2):
        stack.start()
        async with aiohttp.ClientSession(stack.url, headers=PATIENT) as session:
            while ("partition.1", "quarantined") not in (await missing(session) or []):
                pass
            account = {"currency": "USD", "overdraft_limit": "1000.00"}
            async with session.put(f"/wallet/accounts/{names[1]}", json=account) as response:
                assert (response.status, (await response.json())["code"]) == (503, "unavailable")
            async with session.put(f"/wallet/accounts/{names[0]}", json=account) as response:
                assert response.status == 201
        stack.stop()
    shutil.rmtree(journal)
    shutil.copytree(copy, journal)
    stack.start()
    async with aiohttp.ClientSession(stack.url) as session:
        while await missing(session) != []:
            pass
    stack.stop()
