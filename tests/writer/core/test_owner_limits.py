"""The operator's limits on what one owner has in a partition."""

import pytest

from contracts.messages.commands import AccountStatus, Command, OpenAccount, PlaceHold, VoidHold
from contracts.messages.frames import CommandFrame
from contracts.rejections import Rejection
from tests.writer.snapshots import frozen
from tests.writer.transactions.market import Outcome, outcome_of
from tests.writer.world import Cores, changed
from writer.core.accounts.ownership import OwnerLimits
from writer.core.machine import Machine, QueuedFrame
from writer.core.snapshot import load_state

LIMITS = OwnerLimits(accounts_max=2, holds_max=3)


def opening(account_id: str, owner: str) -> OpenAccount:
    return OpenAccount(account_id, "USD", 100, owner)


def run(world: Cores, *commands: Command) -> list[Outcome]:
    return [*map(outcome_of, world.command(*commands))]


@pytest.fixture(params=["running", "replayed", "restored"])
def world(request: pytest.FixtureRequest) -> Cores:
    """Ann is at both limits, with an account and two holds that she got from Bob."""
    world = Cores(1, owner_limits=LIMITS)
    world.command(opening("a1", "ann"), opening("a2", "bob"), PlaceHold("a1", "h1", 1))
    world.command(PlaceHold("a2", "h2", 1), PlaceHold("a2", "h3", 1))
    world.command(changed(world, "a2", AccountStatus.OPEN, owner="ann"))
    if request.param == "replayed":
        world.restart(0)
    elif request.param == "restored":
        machine = Machine(0, world.slots, owner_limits=LIMITS)
        load_state(machine, frozen(world, 0))
        world.machines[0] = machine
    return world


def test_an_owner_at_the_limit_opens_no_account_but_can_retry(world: Cores) -> None:
    retry, full = opening("a1", "ann"), Rejection.ACCOUNT_LIMIT_REACHED
    assert run(world, retry, opening("a3", "ann")) == [None, full]
    assert run(world, *(opening(f"b{at}", "bob") for at in range(3))) == [None, None, full]


def test_an_owner_at_the_limit_places_no_hold_until_one_is_closed(world: Cores) -> None:
    world.command(opening("b", "bob"))
    assert run(world, PlaceHold("a1", "over", 1)) == [Rejection.TOO_MANY_HOLDS]
    assert run(world, *(PlaceHold("b", f"h{at}", 1) for at in range(3))) == [None] * 3
    assert run(world, VoidHold("a2", "h2"), PlaceHold("a1", "fits", 1)) == [None, None]


def test_accounts_without_an_owner_have_no_limit(world: Cores) -> None:
    assert run(world, *(opening(f"n{at}", "") for at in range(4))) == [None] * 4
    assert run(world, *(PlaceHold("n0", f"h{at}", 1) for at in range(4))) == [None] * 4


def test_a_late_copy_of_a_rejected_opening_opens_nothing(world: Cores) -> None:
    late = QueuedFrame(0, CommandFrame("slow-proxy", 1, [opening("a3", "ann")]))
    assert [*map(outcome_of, world.decide(0, late))] == [Rejection.ACCOUNT_LIMIT_REACHED]
    world.owner_limits = OwnerLimits()
    world.restart(0)
    assert world.decide(0, late) == []
