"""Under a backlog of batches, other partitions' credits and acknowledgements share appends."""

from collections import deque
from pathlib import Path

import pytest

from contracts.limits import BATCH_FRAME_TRANSFERS_MAX
from contracts.messages.commands import Transfer
from contracts.messages.frames import (
    STEP_FRAME,
    TRANSFER_BATCH,
    DecidedBatch,
    ReceivedBatch,
    StepFrame,
    decode_events,
)
from contracts.messages.steps import Acknowledgement, Credit, CreditRange, Probe, StepMessage
from contracts.slot_map import SlotMap
from contracts.subjects import command_subject, journal_stream, step_subject
from tests.support.chained_frames import expiring
from tests.support.transfer_batches import batch_frame_of, queued
from tests.writer.running import PARTITIONS, WriterCluster
from tests.writer.world import Cores, opened
from writer.core.machine import MessageCommitGroup
from writer.service.queue import Queued, may_extend_run, next_commit_group, queued_steps

ROWS = 20
OWN = SlotMap(PARTITIONS).any_account_of(0)
FOREIGN = SlotMap(PARTITIONS).any_account_of(1)


def payments(payer: str, payee: str, first: int = 0) -> list[Transfer]:
    return [Transfer(payer, payee, 1, "USD", f"t{first + row}") for row in range(ROWS)]


def credit_range(first: int) -> CreditRange:
    return CreditRange(1, first, batch_frame_of(payments(FOREIGN, OWN, first)))


def steps(*messages: StepMessage) -> Queued:
    return queued_steps(0, StepFrame("writer", 1, [*messages]))


BATCH = queued(payments(OWN, FOREIGN))
RANGE = steps(credit_range(0))
ACKNOWLEDGEMENT = Acknowledgement(1, 0, ROWS, ROWS)
CREDIT = Credit(FOREIGN, OWN, 1, "USD", "single", 1, 2 * ROWS)


@pytest.mark.parametrize(
    "behind", [BATCH, steps(ACKNOWLEDGEMENT, CREDIT), steps(Probe(1, 0, ROWS))]
)
def test_only_acknowledgements_overtake_ranges_of_credits(behind: Queued) -> None:
    acknowledgement = steps(ACKNOWLEDGEMENT)
    second_range = steps(credit_range(ROWS))
    buffer = deque([acknowledgement, RANGE, acknowledgement, second_range, behind, acknowledgement])
    commit_group = next_commit_group(buffer)
    assert isinstance(commit_group, MessageCommitGroup)
    assert len(commit_group.frames) == 2
    assert [*buffer] == [RANGE, second_range, behind, acknowledgement]


def test_the_next_leader_resumes_the_queue_before_a_range_that_was_overtaken() -> None:
    world = Cores(PARTITIONS)
    opened(world, payer=0)
    world.transfer_batch(*payments(world.account("payer", 0), FOREIGN))
    in_queue: dict[int, StepMessage] = {
        101: Acknowledgement(1, 0, 1, 1),
        102: credit_range(0),
        103: ACKNOWLEDGEMENT,
    }
    buffer = deque[Queued](
        queued_steps(sequence, StepFrame("writer", sequence, [step]))
        for sequence, step in in_queue.items()
    )
    commit_group = next_commit_group(buffer)
    assert isinstance(commit_group, MessageCommitGroup)
    assert len(world.decide(0, *commit_group.frames)) == 2
    world.restart(0)
    assert world.machines[0].position.sequence == 101


def test_a_run_of_batches_is_no_larger_than_a_full_one_and_delays_no_single_credit() -> None:
    buffer = [BATCH, RANGE, steps(ACKNOWLEDGEMENT)]
    assert may_extend_run(buffer, [BATCH_FRAME_TRANSFERS_MAX - ROWS])
    assert not may_extend_run(buffer, [BATCH_FRAME_TRANSFERS_MAX - ROWS, 1])
    assert not may_extend_run([*buffer, steps(CREDIT)], [1])


@pytest.mark.virtual_time
async def test_ranges_of_credits_wait_for_four_small_batches_at_most(tmp_path: Path) -> None:
    cluster = WriterCluster(tmp_path)
    await cluster.client.ensure_streams(PARTITIONS)
    for first in range(0, 6 * ROWS, ROWS):
        batch = batch_frame_of(payments(OWN, FOREIGN, first), first + 1)
        await cluster.client.publish(command_subject(0), expiring(TRANSFER_BATCH.encode(batch)))
    frame = StepFrame("writer", 1, [credit_range(0)])
    await cluster.client.publish(step_subject(0), STEP_FRAME.encode(frame))

    def kinds() -> list[type]:
        messages = cluster.server.streams[journal_stream(0)].messages
        return [type(decode_events(message.data)) for message in messages]

    async with cluster.writer("a"):
        await cluster.until(lambda: ReceivedBatch in kinds())
    assert kinds()[: kinds().index(ReceivedBatch)].count(DecidedBatch) == 4
