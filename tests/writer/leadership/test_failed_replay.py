"""A standby never builds on a frame that it has applied only in part."""

import asyncio
from itertools import count
from pathlib import Path

import pytest

from contracts.messages.commands import OpenAccount, Transfer
from contracts.messages.events import Event, TransferCompleted, TransferRejected
from contracts.slot_map import SlotMap
from contracts.subjects import journal_stream
from infra.broker.port import BrokerError
from tests.writer.running import PARTITIONS, WriterCluster
from writer.core.partition import Partition

pytestmark = pytest.mark.virtual_time


def run_out_of_memory_in_first_replay(patch: pytest.MonkeyPatch) -> None:
    """Fail once, just after a standby has applied the transfer that its leader has decided."""
    evolve = Partition.evolve
    applications = count(1)

    def evolve_or_fail(partition: Partition, event: Event, sequence: int, at_ms: int) -> None:
        evolve(partition, event, sequence, at_ms)
        if isinstance(event, TransferCompleted) and next(applications) == 2:
            raise MemoryError

    patch.setattr(Partition, "evolve", evolve_or_fail)


async def test_a_transfer_is_credited_once_if_its_replay_fails_together_with_nats(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    wallet = WriterCluster(tmp_path)
    slots = SlotMap(PARTITIONS)
    bank, ann, *_ = (name for name in map(str, range(100)) if slots.partition_of(name) == 0)
    run_out_of_memory_in_first_replay(monkeypatch)
    has_failed = asyncio.Event()

    async def pay_and_fail_once(stream: str) -> int:
        if stream != journal_stream(0) or has_failed.is_set():
            return await wallet.client.last_sequence(stream)
        await wallet.command(0, Transfer(bank, ann, 10, "USD", "top-up"))
        await asyncio.sleep(1)
        has_failed.set()
        raise BrokerError("no response")

    async with wallet.writer("a"):
        await wallet.until_even()
        await wallet.command(0, OpenAccount(bank, "USD", 100))
        await wallet.command(0, OpenAccount(ann, "USD", 0))
        async with wallet.writer("b") as b:
            await wallet.until(lambda: all(each.is_running for each in b.all_partitions))
            monkeypatch.setattr(wallet.connections["b"], "last_sequence", pay_and_fail_once)
            await wallet.until(has_failed.is_set)

            wallet.connections["a"].die()
            await wallet.until(lambda: all(each.leader for each in b.all_partitions))
            await wallet.command(0, Transfer(ann, bank, 11, "USD", "too-much"))
            await asyncio.sleep(1)

    payments = [
        (each.transaction_id, type(each))
        for each in wallet.events(0)
        if isinstance(each, TransferCompleted | TransferRejected)
    ]
    assert payments == [("top-up", TransferCompleted), ("too-much", TransferRejected)]
