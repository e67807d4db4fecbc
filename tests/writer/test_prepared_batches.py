"""A batch that was prepared during an append has the outcomes that it would have had anyway."""

import asyncio
from collections.abc import Sequence
from pathlib import Path

import pytest

from contracts.chain import genesis
from contracts.messages.commands import OpenAccount, Transfer
from contracts.messages.events import (
    AccountOpened,
    TransferCompleted,
    TransferDeduplicated,
    TransferRejected,
)
from contracts.messages.frames import TRANSFER_BATCH, CommandFrame
from contracts.messages.steps import Tick
from contracts.rejections import Rejection
from contracts.subjects import command_subject, journal_subject
from tests.support.chained_frames import expiring
from tests.support.transfer_batches import batch_frame_of, queued
from tests.writer.one_partition import OPENINGS, LoneLeadership, OnePartition, transfer
from writer.core.machine import Decision, MessageCommitGroup, QueuedFrame
from writer.core.rules import Outgoing
from writer.service.queue import CommitGroup, Queued, batch_to_prepare

pytestmark = pytest.mark.virtual_time

APPEND_S = 0.5


class SlowDisk:
    """A network without faults, on which an append takes long enough for a test to act."""

    def hop_s(self) -> float:
        return APPEND_S / 1_000

    def disk_s(self) -> float:
        return APPEND_S

    def copies_s(self, subject: str) -> Sequence[float]:
        del subject
        return [0.0]

    def loses_acknowledgement(self) -> bool:
        return False

    def survivors(self, count: int) -> int:
        return count

    def queue_survivors(self, count: int) -> int:
        return count


@pytest.fixture
def world(tmp_path: Path) -> OnePartition:
    return OnePartition(tmp_path, network_model=SlowDisk())


async def send_batch(world: OnePartition, first_number: int, *transfers: Transfer) -> None:
    """Send a batch, and return when a writer has received it, well within one append."""
    data = TRANSFER_BATCH.encode(batch_frame_of(transfers, first_number))
    await world.client.publish(command_subject(0), expiring(data))
    await asyncio.sleep(APPEND_S / 10)


async def open_accounts(world: OnePartition) -> None:
    await world.send(*OPENINGS)
    await world.until(AccountOpened, len(OPENINGS))
    await asyncio.sleep(APPEND_S)


def paid(world: OnePartition) -> list[str]:
    return [each.transaction_id for each in world.events() if isinstance(each, TransferCompleted)]


async def test_a_batch_is_prepared_but_not_decided_during_the_previous_append(
    world: OnePartition,
) -> None:
    async with world.writer():
        await world.send(*OPENINGS)
        await send_batch(world, 1, transfer("t1"))
        leader = world.leader
        assert not leader.is_state_durable
        assert len(leader.machine.partition.account_table) == 2, "only preparing fills this table"
        assert leader.machine.tip.sequence == leader.durable.sequence + len(OPENINGS)
        await world.until(TransferCompleted, 1)


async def test_a_batch_that_retries_the_batch_in_flight_pays_nothing_twice(
    world: OnePartition,
) -> None:
    async with world.writer():
        await open_accounts(world)
        await send_batch(world, 1, transfer("t1"), transfer("t2"))
        await send_batch(world, 10, transfer("t1"), Transfer("a", "b", 2, "USD", "t2"))
        await world.until(TransferRejected, 1)
    *_, duplicate, conflict = world.events()
    assert isinstance(duplicate, TransferDeduplicated)
    assert isinstance(conflict, TransferRejected)
    assert conflict.reason is Rejection.IDEMPOTENCY_CONFLICT


@pytest.mark.parametrize("snapshot_events", [1, 1_000], ids=["flushed", "in memory"])
async def test_a_prepared_batch_sees_the_keys_and_accounts_of_all_frames_that_precede_it(
    world: OnePartition, snapshot_events: int
) -> None:
    """The overtaking frame's append leaves time to flush the record of `t1`."""
    async with world.writer(snapshot_events=snapshot_events):
        await open_accounts(world)
        await send_batch(world, 1, transfer("t1"))
        to_new_account = Transfer("a", "c", 1, "USD", "last")
        await send_batch(world, 10, transfer("t1"), transfer("single"), to_new_account)
        await world.send(OpenAccount("c", "USD", 0), transfer("single"))
        await world.until(TransferCompleted, 3)
    assert paid(world) == ["t1", "single", "last"]


async def test_a_prepared_batch_finds_keys_that_were_already_on_disk(world: OnePartition) -> None:
    async with world.writer(snapshot_events=1):
        await open_accounts(world)
        await send_batch(world, 1, transfer("t1"))
        await asyncio.sleep(3 * APPEND_S)
    async with world.writer():
        assert world.leader.machine.rules.outcomes.recent == {}
        assert len(world.leader.machine.rules.outcomes.memtable) == 0
        await send_batch(world, 10, transfer("t2"))
        await send_batch(world, 20, transfer("t1"), transfer("t3"))
        await world.until(TransferCompleted, 3)
    assert paid(world) == ["t1", "t2", "t3"]


async def test_a_prepared_batch_pays_once_after_the_append_before_it_has_failed(
    world: OnePartition,
) -> None:
    async with world.writer(kind=LoneLeadership):
        await open_accounts(world)
        await world.client.publish(journal_subject(0), b"makes the next append fail")
        await send_batch(world, 1, transfer("t1"))
        await send_batch(world, 10, transfer("t1"), transfer("t2"))
        await world.until(TransferDeduplicated, 1)
    assert paid(world) == ["t1", "t2"]
    assert world.frames()[-1].epoch == 2


async def test_a_prepared_batch_is_left_to_the_successor_if_leadership_is_withdrawn(
    world: OnePartition,
) -> None:
    async with world.writer("old"):
        await open_accounts(world)
        await send_batch(world, 1, transfer("t1"))
        await send_batch(world, 10, transfer("t1"), transfer("t2"))
        world.leaderships["old"].withdraw()
        await asyncio.sleep(3 * APPEND_S)
        assert paid(world) == ["t1"]
        async with world.writer("new"):
            await world.until(TransferDeduplicated, 1)
    assert paid(world) == ["t1", "t2"]


BATCH = queued([transfer("next")])
SINGLE = QueuedFrame(2, CommandFrame("proxy", 2, [transfer("single")]))
SINGLES = MessageCommitGroup([SINGLE])
PLAIN = Decision(b"frame", genesis(0), [])
WITH_STEPS = Decision(b"frame", genesis(0), [Outgoing(1, Tick(1))])
WITH_RESUMED = Decision(b"frame", genesis(0), [], [SINGLE])


@pytest.mark.parametrize(
    ("in_flight", "decision", "buffered", "is_prepared"),
    [
        pytest.param(BATCH, PLAIN, [BATCH, BATCH], True, id="only batches"),
        pytest.param(BATCH, WITH_STEPS, [BATCH], True, id="a batch sends credits"),
        pytest.param(SINGLES, PLAIN, [BATCH, SINGLE], True, id="it is the batch's turn"),
        pytest.param(BATCH, PLAIN, [], False, id="nothing is buffered"),
        pytest.param(SINGLES, PLAIN, [SINGLE, BATCH], False, id="a transfer is first"),
        pytest.param(BATCH, PLAIN, [BATCH, SINGLE], False, id="a transfer will overtake"),
        pytest.param(SINGLES, WITH_STEPS, [BATCH], False, id="a transfer sends a step"),
        pytest.param(BATCH, WITH_RESUMED, [BATCH], False, id="a transfer resumes"),
    ],
)
def test_no_waiting_single_transfer_is_held_up_by_a_batch_that_comes_after_it(
    in_flight: CommitGroup, decision: Decision, buffered: list[Queued], *, is_prepared: bool
) -> None:
    assert (batch_to_prepare(buffered, in_flight, decision) is BATCH) == is_prepared
