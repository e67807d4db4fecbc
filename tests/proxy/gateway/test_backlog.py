"""A starved partition is not buried under resends, and a lost frame is still resent."""

import asyncio
from contextlib import suppress

import numpy as np
import pytest

from contracts.coordination import Coordination
from contracts.limits import COMMAND_AGE_MS_MAX, WAIT_MS_DEFAULT
from contracts.messages.commands import OpenAccount
from proxy.gateway.batches.backlog import Backlog
from proxy.gateway.batches.delivery import Delivery
from proxy.gateway.commands import Commands
from proxy.gateway.limits import GatewayLimits
from proxy.requests.columns import columns_of
from proxy.responses.outcomes import PENDING
from rig.in_memory import Services, opening, submit, transfer
from tests.support.failing_statements import each_statement_failing

FRAME_TRANSFERS = 4_000
LIMITS = GatewayLimits(
    large_batch_transfers=FRAME_TRANSFERS, batched_in_flight_max=2 * FRAME_TRANSFERS
)


class StarvedServices(Services):
    """Its writer takes `frame_s` for each batch frame."""

    frame_s = 0.0
    frame_count = 0

    def connect(self):
        connection = super().connect()
        append = connection.append

        async def append_slowly(subject, data, **options):
            if len(data) > FRAME_TRANSFERS:
                self.frame_count += 1
                await asyncio.sleep(self.frame_s)
            return await append(subject, data, **options)

        connection.append = append_slowly
        return connection


async def pending_after_request(gateway, transfers):
    batch = columns_of(transfers, [1] * len(transfers), Coordination.CHOREOGRAPHY, None)
    codes, _ = await gateway.submit_all(batch, wait_ms=WAIT_MS_DEFAULT)
    return [transfers[row] for row in np.flatnonzero(codes == PENDING)]


@pytest.mark.slow
@pytest.mark.virtual_time
@pytest.mark.parametrize(("frame_s", "frames_max"), [(4, 9), (7, 12)])
async def test_the_retry_of_a_decided_batch_ends_and_journals_few_copies(
    tmp_path, frame_s, frames_max
):
    """The batch has four frames. Resending by the clock alone makes about twenty of them."""
    world = StarvedServices(tmp_path)
    async with world.gateway(LIMITS) as gateway, world.reader(), world.writer():
        await submit(gateway, OpenAccount("a", "USD", 10**9), opening("b"))
        pending = [transfer(f"t{number}") for number in range(4 * FRAME_TRANSFERS)]
        assert not await pending_after_request(gateway, pending)
        world.frame_s = frame_s
        world.frame_count = 0
        for _ in range(8):  # as a client does
            if pending:
                pending = await pending_after_request(gateway, pending)
        await asyncio.sleep(4 * frame_s)  # for the copies that are still in the queue
    assert not pending
    assert world.frame_count <= frames_max


@pytest.mark.slow
@pytest.mark.virtual_time
async def test_a_lost_frame_is_resent_soon_after_a_later_one_has_overtaken_it(
    tmp_path, monkeypatch
):
    """After one stall of 7 s, as in an election, a frame would count as queued for 14 s."""

    def batch(prefix):
        return [transfer(f"{prefix}{number}") for number in range(FRAME_TRANSFERS)]

    async def lose_frame(*_, **__):
        pass

    world = StarvedServices(tmp_path)
    async with world.gateway(LIMITS) as gateway, world.reader(), world.writer():
        await submit(gateway, OpenAccount("a", "USD", 10**9), opening("b"))
        world.frame_s = 7
        stalled = asyncio.create_task(pending_after_request(gateway, batch("stalled")))
        await asyncio.sleep(0.5)
        world.frame_s = 0
        monkeypatch.setattr(Commands, "send_batch", lose_frame)
        assert not await stalled
        lost = asyncio.create_task(pending_after_request(gateway, batch("lost")))
        await asyncio.sleep(6)
        monkeypatch.undo()
        assert not await pending_after_request(gateway, batch("later"))
        assert not await asyncio.wait_for(lost, 2)


def test_a_frame_is_queued_while_earlier_frames_of_its_partition_get_results():
    backlog = Backlog()
    for first_number in (1, 2, 3):
        backlog.note_sent(0, first_number, now_s=100)
    backlog.note_sent(1, 4, now_s=100)
    assert backlog.queued_until_s(3) < 100  # nothing shows that the partition works
    backlog.note_result(1, now_s=104)
    assert backlog.queued_until_s(3) == 112
    backlog.note_result(2, now_s=108)
    backlog.note_result(2, now_s=109)  # from a second reader
    assert backlog.queued_until_s(3) == 116
    assert backlog.queued_until_s(4) < 100


def test_a_frame_that_was_overtaken_or_has_expired_is_not_queued():
    backlog = Backlog()
    for first_number in (1, 2, 3):
        backlog.note_sent(0, first_number, now_s=100)
    backlog.note_result(2, now_s=104)
    assert backlog.queued_until_s(1) == 0
    backlog.note_sent(0, 4, now_s=101 + COMMAND_AGE_MS_MAX / 1_000)
    assert backlog.queued_until_s(3) == 0


def test_a_request_that_fails_while_it_queues_a_frame_leaves_the_backlog_usable():
    for _ in each_statement_failing(Backlog.note_sent):
        backlog = Backlog()
        with pytest.raises(MemoryError):
            backlog.note_sent(0, 1, now_s=100)
        for first_number in (2, 3):
            backlog.note_sent(0, first_number, now_s=100)
        backlog.note_result(2, now_s=104)
        assert backlog.queued_until_s(1) == 0
        assert backlog.queued_until_s(3) == 112


@pytest.mark.virtual_time
async def test_a_batch_that_fails_with_an_exception_gives_back_its_capacity(tmp_path):
    world = Services(tmp_path)
    limits = GatewayLimits(batched_in_flight_max=10)
    async with world.gateway(limits) as gateway, world.reader(), world.writer():
        await submit(gateway, OpenAccount("a", "USD", 10**9), opening("b"))
        for statement in each_statement_failing(Delivery.send):
            batch = [transfer(f"t{statement}-{number}") for number in range(10)]
            with suppress(MemoryError):
                await pending_after_request(gateway, batch)
            assert not await pending_after_request(gateway, batch)
