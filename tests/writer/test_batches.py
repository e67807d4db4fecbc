"""A writer consumes batches of transfers from its queue."""

import asyncio
import itertools
from collections.abc import Sequence
from pathlib import Path

import pytest

from contracts.coordination import Step
from contracts.limits import DUE_EVENTS_MAX, TICK_MS
from contracts.messages.commands import Caller, OpenAccount, PlaceHold, Transfer
from contracts.messages.events import (
    AccountOpened,
    HoldExpired,
    HoldPlaced,
    StepTaken,
    TransferCompleted,
    TransferDeduplicated,
    TransferDeferred,
    TransferForbidden,
    TransferRejected,
    TransferSent,
)
from contracts.messages.frames import TRANSFER_BATCH
from contracts.messages.steps import TakeStep
from contracts.subjects import command_subject, journal_stream
from tests.support.chained_frames import expiring
from tests.support.transfer_batches import batch_frame_of
from tests.writer.one_partition import OPENINGS, OnePartition, transfer
from writer.service.clock import Clock

pytestmark = pytest.mark.virtual_time


@pytest.fixture
def world(tmp_path: Path) -> OnePartition:
    return OnePartition(tmp_path)


async def send_batch(world: OnePartition, transfers: Sequence[Transfer], first_number: int) -> None:
    data = TRANSFER_BATCH.encode(batch_frame_of(transfers, first_number))
    await world.client.publish(command_subject(0), expiring(data))


async def test_a_restarted_writer_continues_after_the_last_batch(world: OnePartition) -> None:
    async with world.writer():
        await world.send(*OPENINGS)
        await send_batch(world, [transfer(f"t{number}") for number in range(90)], 1)
        await world.until(TransferCompleted, 90)
    async with world.writer():
        await send_batch(world, [transfer("t5"), transfer("new")], 100)
        await world.until(TransferCompleted, 91)
    assert sum(isinstance(event, TransferDeduplicated) for event in world.events()) == 1


async def test_a_single_transfer_waits_for_one_batch_at_most(world: OnePartition) -> None:
    async with world.writer():
        await world.send(*OPENINGS)
        await world.until(AccountOpened, len(OPENINGS))
    for number, name in enumerate(("first", "second", "third"), 1):
        await send_batch(world, [transfer(name)], number)
    await world.send(transfer("single"))
    async with world.writer():
        await world.until(TransferCompleted, 4)
    moved = [each.transaction_id for each in world.events() if isinstance(each, TransferCompleted)]
    assert moved == ["first", "single", "second", "third"]


@pytest.mark.parametrize("hold_count", [1, 2 * DUE_EVENTS_MAX])
async def test_a_batch_spends_what_expired_holds_release_but_waits_for_them_only_once(
    world: OnePartition, hold_count: int
) -> None:
    expires_at_ms = 1_700_000_000_000
    world.clock = Clock(lambda: 0, lambda: (expires_at_ms - 1) * 1_000_000)
    async with world.writer():
        await world.send(OpenAccount("a", "USD", hold_count), OpenAccount("b", "USD", 0))
        for number in range(hold_count):
            await world.send(PlaceHold("a", f"h{number}", 1, expires_at_ms))
        await world.until(HoldPlaced, hold_count)
    await send_batch(world, [transfer("t")], 1)
    world.clock = Clock(lambda: 0, lambda: expires_at_ms * 1_000_000)
    async with world.writer():
        await world.until(HoldExpired, hold_count)
        await world.until(TransferCompleted, 1)
    kinds = [type(event) for event in world.events()]
    assert kinds[: kinds.index(TransferCompleted)].count(HoldExpired) <= DUE_EVENTS_MAX


async def test_a_steady_stream_of_expiries_does_not_defer_another_accounts_batch(
    world: OnePartition,
) -> None:
    start_ms, count = 1_700_000_000_000, 100
    world.clock = Clock(lambda: 0, lambda: (start_ms - 1) * 1_000_000)
    async with world.writer():
        await world.send(OpenAccount("a", "USD", 1), OpenAccount("b", "USD", count))
        await world.send(PlaceHold("a", "kept", 1))
        await world.send(*(PlaceHold("b", f"h{ms}", 1, start_ms + ms) for ms in range(count)))
        await world.until(HoldPlaced, count + 1)
    await send_batch(world, [transfer("t")], 1)
    readings_ns = itertools.count(start_ms * 1_000_000, 1_000_000)  # a hold expires at each
    world.clock = Clock(readings_ns.__next__, readings_ns.__next__)
    async with world.writer():
        await world.until(HoldExpired, count)
    kinds = [type(event) for event in world.events()]
    assert TransferRejected in kinds
    assert TransferDeferred not in kinds


@pytest.mark.slow
async def test_a_quiet_partition_releases_a_backlog_of_expired_holds_without_waiting_for_ticks(
    world: OnePartition,
) -> None:
    expires_at_ms, count = 1_700_000_000_000, 3 * DUE_EVENTS_MAX
    world.clock = Clock(lambda: 0, lambda: (expires_at_ms - 1) * 1_000_000)
    async with world.writer():
        await world.send(OpenAccount("a", "USD", count))
        for number in range(count):
            await world.send(PlaceHold("a", f"h{number}", 1, expires_at_ms))
        await world.until(HoldPlaced, count)
    world.clock = Clock(lambda: 0, lambda: expires_at_ms * 1_000_000)
    async with world.writer(), asyncio.timeout(TICK_MS / 2_000):  # of virtual time
        await world.until(HoldExpired, count)


async def test_a_strangers_batch_stores_no_content_and_does_not_hold_up_others(
    world: OnePartition,
) -> None:
    forbidden = [
        Transfer(
            "a",
            "b",
            1,
            "USD",
            f"secret{n}",
            memo="🙂" * 140,
            caller=Caller("eve", may_debit_any=False),
        )
        for n in range(1_100)
    ]
    async with world.writer():
        await world.send(*OPENINGS)
        await world.until(AccountOpened, len(OPENINGS))
    await send_batch(world, forbidden, 10_000)
    await world.send(transfer("single"))
    async with world.writer():
        await world.until(TransferForbidden, len(forbidden))
    assert isinstance(world.events()[-1], TransferForbidden), "the single transfer went ahead"
    assert any(isinstance(event, TransferCompleted) for event in world.events())
    stored = b"".join(each.data for each in world.server.streams[journal_stream(0)].messages)
    assert b"secret" not in stored
    assert len(stored) < 5 * len(forbidden)


async def test_a_batch_consumes_its_idempotency_keys_permanently(world: OnePartition) -> None:
    transfers = [transfer(f"t{number}") for number in range(90)]
    async with world.writer(snapshot_events=1):
        await world.send(*OPENINGS)
        await send_batch(world, transfers, 1)
        await world.until(TransferCompleted, 90)
        await send_batch(world, transfers, 100)
        await world.until(TransferDeduplicated, 90)
    async with world.writer():
        await world.send(*transfers)
        await world.until(TransferDeduplicated, 180)


async def test_only_the_transfers_of_locked_accounts_wait(world: OnePartition) -> None:
    """A restarted writer also resumes after a batch that was decided in parts."""
    lock = TakeStep(Step.PREPARE_CREDIT, "other", "c", 1, "USD", "vote", 1)
    unlock = TakeStep(Step.ABORT_CREDIT, "other", "c", 1, "USD", "vote", 1)
    limits = {"a": 1_000, "b": 0, "c": 0}
    async with world.writer():
        await world.send(*(OpenAccount(name, "USD", limit) for name, limit in limits.items()))
        await world.until(AccountOpened, 3)
        await world.step(lock)
        await world.until(StepTaken, 1)
        waiting = Transfer("a", "c", 1, "USD", "waiting")
        await send_batch(world, [waiting, *(transfer(f"t{n}") for n in range(600))], 1)
        await world.until(TransferCompleted, 600)
        await world.step(unlock)
        await world.until(TransferCompleted, 601)
    async with world.writer():
        await send_batch(world, [transfer("last")], 1_000)
        await world.until(TransferCompleted, 602)
    assert not any(isinstance(event, TransferDeduplicated) for event in world.events())


async def test_a_batch_may_pay_accounts_of_another_partition(
    tmp_path: Path,
) -> None:
    world = OnePartition(tmp_path, partition_count=2)
    here = next(name for name in "abcdefgh" if world.slots.partition_of(name) == 0)
    there = next(name for name in "abcdefgh" if world.slots.partition_of(name) == 1)
    async with world.writer():
        await world.send(OpenAccount(here, "USD", 100))
        await send_batch(world, [Transfer(here, there, 1, "USD", "t1")], 1)
        await world.until(TransferSent, 1)
