"""No event of a command is dated after its deadline, however the command reaches the writer."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from contracts.coordination import Step
from contracts.messages.commands import CloseTimestamp, OpenAccount
from contracts.messages.events import TimestampClosed, TransferCompleted
from contracts.messages.steps import TakeStep
from tests.support.transfer_batches import queued
from tests.writer.world import Cores, transfer
from writer.service.queue import parts_of

DEADLINE_MS = 5_000
AT_THE_BOUNDARY = pytest.mark.parametrize(("late_ms", "paid"), [(-1, 1), (0, 1), (1, 0)])


def opened() -> Cores:
    world = Cores(1)
    world.command(OpenAccount("a", "USD", 1_000), OpenAccount("b", "USD", 0))
    return world


def balance(world: Cores, account_id: str) -> int:
    posted, _, _ = world.columns(account_id)
    return posted


@AT_THE_BOUNDARY
def test_a_transfer_executes_until_its_deadline(late_ms: int, paid: int) -> None:
    world = opened()
    world.now_ms = DEADLINE_MS + late_ms
    world.command(transfer("a", "b", 1), deadline_ms=DEADLINE_MS)
    assert balance(world, "b") == paid


@AT_THE_BOUNDARY
def test_the_journals_clock_decides_although_the_writers_is_behind(late_ms: int, paid: int) -> None:
    world = opened()
    world.command(CloseTimestamp("a", DEADLINE_MS + late_ms))
    world.restart(0)
    world.command(transfer("a", "b", 1), deadline_ms=DEADLINE_MS)
    assert balance(world, "b") == paid


@AT_THE_BOUNDARY
def test_a_batch_executes_until_its_deadline(late_ms: int, paid: int) -> None:
    world = opened()
    machine = world.machines[0]
    batch = replace(queued([transfer("a", "b", 1)], 100), deadline_ms=DEADLINE_MS)
    machine.decide_batch(batch, machine.batch(batch, DEADLINE_MS + late_ms), {})
    assert balance(world, "b") == paid
    assert [part.deadline_ms for part in parts_of(batch)] == [DEADLINE_MS]


@AT_THE_BOUNDARY
def test_a_transfer_keeps_its_deadline_while_it_waits_for_a_lock(late_ms: int, paid: int) -> None:
    world = opened()
    world.step(0, TakeStep(Step.PREPARE_CREDIT, "far", "b", 1, "USD", "vote", 1))
    assert world.command(transfer("a", "b", 1), deadline_ms=DEADLINE_MS) == []
    world.now_ms = DEADLINE_MS + late_ms
    world.step(0, TakeStep(Step.ABORT_CREDIT, "far", "b", 1, "USD", "vote", 1))
    assert balance(world, "b") == paid


@AT_THE_BOUNDARY
def test_a_transfer_keeps_its_deadline_while_it_waits_for_funds(late_ms: int, paid: int) -> None:
    """The payer's only money is on its way to a missing account, and comes back."""
    world = Cores(2)
    payer, payee = world.account("payer", 0), world.account("payee", 0)
    world.command(OpenAccount(payer, "USD", 1), OpenAccount(payee, "USD", 0))
    world.command(transfer(payer, world.account("missing", 1), 1))
    assert world.command(transfer(payer, payee, 1, "t2"), deadline_ms=DEADLINE_MS) == []
    world.now_ms = DEADLINE_MS + late_ms
    world.deliver_all()
    assert balance(world, payee) == paid
    assert not world.machines[0].waits.awaiting


def test_an_expired_transfer_consumes_no_key() -> None:
    world = opened()
    payment = transfer("a", "b", 1)
    assert world.command(payment, deadline_ms=world.now_ms - 1) == []
    assert [type(event) for event in world.command(payment)] == [TransferCompleted]


def test_a_timestamp_beyond_the_commands_own_deadline_can_be_closed() -> None:
    events = opened().command(CloseTimestamp("a", DEADLINE_MS + 1), deadline_ms=DEADLINE_MS)
    assert [type(event) for event in events] == [TimestampClosed]


TIMES_MS = st.integers(1_000, 1_006)


@given(st.lists(st.tuples(TIMES_MS, TIMES_MS), max_size=8))
def test_exactly_the_transfers_within_their_deadlines_execute_even_if_the_clock_goes_back(
    times_ms: list[tuple[int, int]],
) -> None:
    world = opened()
    newest_ms = world.now_ms
    for number, (now_ms, deadline_ms) in enumerate(times_ms):
        world.now_ms = now_ms
        events = world.command(transfer("a", "b", 1, f"t{number}"), deadline_ms=deadline_ms)
        assert bool(events) == (max(now_ms, newest_ms) <= deadline_ms)
        if events:
            newest_ms = world.machines[0].tip.at_ms
            assert newest_ms <= deadline_ms
