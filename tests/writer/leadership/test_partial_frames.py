"""A writer neither reuses nor stores a state to which a frame was applied only in part."""

import asyncio
from itertools import count
from pathlib import Path
from typing import Final

import pytest

from contracts.messages.commands import OpenAccount, Transfer
from contracts.messages.events import Event, TransferCompleted, TransferRejected
from contracts.slot_map import SlotMap
from contracts.subjects import journal_stream
from infra.broker.port import BrokerError
from tests.writer.running import PARTITIONS, WriterCluster
from writer.core.partition import PartitionRules

pytestmark = pytest.mark.virtual_time

BANK, ANN, *_ = (
    name for name in map(str, range(30)) if SlotMap(PARTITIONS).partition_of(name) == 0
)
TOP_UP: Final = Transfer(BANK, ANN, 10, "USD", "top-up")


def run_out_of_memory(patch: pytest.MonkeyPatch, *, after_successes: int) -> asyncio.Event:
    """Fail once, just after a writer has applied a transfer. Return an event that is set then."""
    evolve = PartitionRules.evolve
    successes = count()
    has_failed = asyncio.Event()

    def evolve_or_fail(partition: PartitionRules, event: Event, sequence: int, at_ms: int) -> None:
        evolve(partition, event, sequence, at_ms)
        if isinstance(event, TransferCompleted) and next(successes) == after_successes:
            has_failed.set()
            raise MemoryError

    patch.setattr(PartitionRules, "evolve", evolve_or_fail)
    return has_failed


async def open_accounts(wallet: WriterCluster) -> None:
    await wallet.until_even()
    await wallet.command(0, OpenAccount(BANK, "USD", 100))
    await wallet.command(0, OpenAccount(ANN, "USD", 0))
    await asyncio.sleep(1)


def payments(wallet: WriterCluster) -> list[tuple[str, type]]:
    return [
        (each.transaction_id, type(each))
        for each in wallet.events(0)
        if isinstance(each, TransferCompleted | TransferRejected)
    ]


async def test_a_transfer_is_credited_once_if_its_replay_fails_together_with_nats(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    wallet = WriterCluster(tmp_path)
    replay_has_failed = run_out_of_memory(monkeypatch, after_successes=1)  # the leader's

    async def pay_and_fail_once(stream: str) -> int:
        if stream != journal_stream(0) or replay_has_failed.is_set():
            return await wallet.client.last_sequence(stream)
        await wallet.command(0, TOP_UP)
        await replay_has_failed.wait()
        raise BrokerError("no response")

    async with wallet.writer("a"):
        await open_accounts(wallet)
        async with wallet.writer("b", may_abort=True) as b:
            await wallet.until(lambda: all(each.is_running for each in b.all_partitions))
            monkeypatch.setattr(wallet.connections["b"], "last_sequence", pay_and_fail_once)
            assert isinstance(await wallet.abort_error("b"), MemoryError)

        async with wallet.writer("b") as b:
            wallet.connections["a"].die()
            await wallet.until(lambda: all(each.leader for each in b.all_partitions))
            await wallet.command(0, Transfer(ANN, BANK, 11, "USD", "too-much"))
            await asyncio.sleep(1)

    assert payments(wallet) == [("top-up", TransferCompleted), ("too-much", TransferRejected)]


async def test_a_transfer_is_not_lost_if_its_decision_fails_just_before_a_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    wallet = WriterCluster(tmp_path)
    decision_has_failed = run_out_of_memory(monkeypatch, after_successes=0)
    async with wallet.writer("a", may_abort=True) as a:
        await open_accounts(wallet)
        [writer] = (each for each in a.all_partitions if each.partition == 0)
        await wallet.command(0, TOP_UP)
        await decision_has_failed.wait()
        await writer.renew()
        await asyncio.sleep(1)

    async with wallet.writer("a"):
        await wallet.until_even()
        await wallet.command(0, TOP_UP)
        await asyncio.sleep(1)

    assert payments(wallet) == [("top-up", TransferCompleted)]
