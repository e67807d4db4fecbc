"""No event is dated before its cause, whatever the writer's clock says."""

from contracts.limits import CLOSE_AHEAD_MS_MAX
from contracts.messages.commands import CloseTimestamp
from contracts.messages.frames import StepFrame
from contracts.messages.steps import Tick
from tests.writer.world import Cores, opened, transfer
from writer.core.machine import QueuedFrame


def test_a_step_without_an_event_still_advances_the_clock_for_commands_and_batches() -> None:
    """A step that waits for a lock causes its event in a later frame."""
    world = Cores(1)
    ids = opened(world, ann=0, bob=0)
    machine = world.machines[0]
    for ahead_ms, send in ((1_500, world.command), (1_900, world.transfer_batch)):
        frame = StepFrame("writer.x", ahead_ms, [Tick(0)], at_ms=ahead_ms)
        assert machine.decide([QueuedFrame(0, frame)], world.now_ms, {}).data is None
        assert machine.timestamp() == ahead_ms
        send(transfer(ids["ann"], ids["bob"], 1, f"t{ahead_ms}"))
        assert machine.tip.at_ms == ahead_ms


def test_a_partition_whose_clock_lags_is_closed_at_the_requested_timestamp() -> None:
    world = Cores(1)
    world.command(CloseTimestamp("ann", earliest_ms=1_700))
    assert world.machines[0].tip.at_ms == 1_700
    world.now_ms = 2_000
    world.command(CloseTimestamp("ann", earliest_ms=1_800))
    assert world.machines[0].tip.at_ms == 2_000


def test_a_proxy_cannot_move_a_journal_far_into_the_future() -> None:
    world = Cores(1)
    for extra_ms in range(3):
        world.command(CloseTimestamp("ann", earliest_ms=2**46))
        assert world.machines[0].tip.at_ms == world.now_ms + CLOSE_AHEAD_MS_MAX + extra_ms
