"""Cross-partition transfers are atomic and execute exactly once, under all four protocols."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from contracts.coordination import Coordination
from contracts.limits import AMOUNT_MINOR_MAX
from contracts.messages.commands import OpenAccount, Transfer
from contracts.messages.events import (
    OutboxSettled,
    TransferAwaited,
    TransferDeduplicated,
    TransferFinished,
    TransferRejected,
    TransferSent,
    TransferStarted,
)
from contracts.partitions import COORDINATOR
from contracts.protocols import PROTOCOLS
from contracts.rejections import Rejection
from tests.support.strategies import examples
from tests.writer.world import Cores, opened, outcomes, shake, transfer

ALL_PROTOCOLS = pytest.mark.parametrize("protocol", PROTOCOLS)


@ALL_PROTOCOLS
def test_a_transfer_reaches_another_partition(protocol: Coordination) -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1)
    world.command(transfer(ids["alice"], ids["bob"], 30, protocol=protocol))
    world.settle()
    assert (world.columns(ids["alice"]), world.columns(ids["bob"])) == ((-30, 0, 0), (30, 0, 0))
    assert outcomes(world, ids["alice"]) == [None]
    world.check_settled()


@ALL_PROTOCOLS
@pytest.mark.parametrize("payee", ["bob", "nobody"])
def test_the_journals_of_both_branches_record_the_reference(
    protocol: Coordination, payee: str
) -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1) | {"nobody": world.account("nobody", 1)}
    world.command(transfer(ids["alice"], ids[payee], 30, protocol=protocol, memo="rent for May"))
    world.settle()
    for partition in (0, 1):
        named = [getattr(event, "memo", None) for event in world.events(partition)]
        assert {each for each in named if each} == {"rent for May"}


@ALL_PROTOCOLS
@pytest.mark.parametrize(
    ("amount", "payee", "reason"),
    [
        (101, "bob", Rejection.INSUFFICIENT_FUNDS),
        (30, "nobody", Rejection.TO_ACCOUNT_NOT_FOUND),
        (30, "euro", Rejection.CURRENCY_MISMATCH),
        (30, "full", Rejection.BALANCE_LIMIT_EXCEEDED),
    ],
)
def test_a_rejected_transfer_moves_nothing(
    protocol: Coordination, amount: int, payee: str, reason: Rejection
) -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1)
    ids |= {name: world.account(name, 1) for name in ("nobody", "euro", "full", "rich")}
    world.command(OpenAccount(ids["euro"], "EUR", 0))
    world.command(OpenAccount(ids["full"], "USD", 0), OpenAccount(ids["rich"], "USD", 2**63 - 1))
    world.command(transfer(ids["rich"], ids["full"], AMOUNT_MINOR_MAX))
    command = transfer(ids["alice"], ids[payee], amount, protocol=protocol)
    (first,) = world.command(command)
    world.settle()
    if isinstance(first, TransferRejected):
        assert first.reason is reason
    else:
        assert outcomes(world, ids["alice"]) == [reason]
    assert world.columns(ids["alice"]) == (0, 0, 0)
    (again,) = world.command(command)
    assert isinstance(again, TransferDeduplicated)
    world.check_settled()


@ALL_PROTOCOLS
def test_the_funds_check_runs_before_the_payee_is_contacted(
    protocol: Coordination,
) -> None:
    """The payee's response would reveal its headroom, and so its balance."""
    world = Cores(2)
    ids = opened(world, alice=0, bob=1)
    (event,) = world.command(transfer(ids["alice"], ids["bob"], 101, protocol=protocol))
    assert isinstance(event, TransferRejected)
    assert event.reason is Rejection.INSUFFICIENT_FUNDS
    assert world.bag == []


@ALL_PROTOCOLS
def test_an_early_retry_waits_for_the_outcome_and_a_later_one_replays_it(
    protocol: Coordination,
) -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1)
    command = transfer(ids["alice"], ids["bob"], 30, protocol=protocol)
    other_protocol = transfer(ids["alice"], ids["bob"], 30)
    conflict = transfer(ids["alice"], ids["bob"], 31, protocol=protocol)
    events = world.command(command) + world.command(other_protocol)
    is_saga = protocol is Coordination.CHOREOGRAPHY  # its retry waits without an event
    assert [*map(type, events)] == (
        [TransferSent] if is_saga else [TransferStarted, TransferAwaited]
    )
    (rejected,) = world.command(conflict)
    assert isinstance(rejected, TransferRejected)
    assert rejected.reason is Rejection.IDEMPOTENCY_CONFLICT
    world.settle()
    (duplicate,) = world.command(command)
    assert isinstance(duplicate, TransferDeduplicated)
    finished = world.events(0)[duplicate.first_sequence - 1]
    assert isinstance(finished, OutboxSettled if is_saga else TransferFinished)
    (rejected,) = world.command(conflict)
    assert isinstance(rejected, TransferRejected)
    assert world.columns(ids["alice"])[0] == -30


@ALL_PROTOCOLS
def test_every_step_is_idempotent(protocol: Coordination) -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1)
    world.command(transfer(ids["alice"], ids["bob"], 30, protocol=protocol))
    while world.bag:
        sent = world.bag.pop(0)
        world.step(sent.partition, sent.message)
        assert world.step(sent.partition, sent.message) == []
    world.settle()
    assert world.columns(ids["bob"]) == (30, 0, 0)
    assert outcomes(world, ids["alice"]) == [None]
    world.check_settled()


@pytest.mark.slow
@ALL_PROTOCOLS
@pytest.mark.parametrize("amount", [30, 101])
@pytest.mark.parametrize("payee", ["bob", "nobody"])
def test_any_partition_may_crash_after_any_message(
    protocol: Coordination, amount: int, payee: str
) -> None:
    """Each run crashes one partition after one more message than the run before."""
    for crash_at in range(20):
        for partition in (0, 1, COORDINATOR):
            world = Cores(2)
            ids = opened(world, alice=0, bob=1) | {"nobody": "nobody"}
            if world.slots.partition_of(ids["nobody"]) != 1:
                ids["nobody"] = world.account("nobody", 1)
            world.command(transfer(ids["alice"], ids[payee], amount, protocol=protocol))
            for _ in range(crash_at):
                if world.bag:
                    world.deliver()
            world.lose_all()
            world.restart(partition)
            world.settle()
            done = amount == 30 and payee == "bob"
            assert world.columns(ids["alice"]) == (-30 if done else 0, 0, 0)
            world.check_settled()


@ALL_PROTOCOLS
@pytest.mark.parametrize("partition", [0, 1, COORDINATOR])
def test_a_recovered_partition_resends_its_pending_requests_immediately(
    protocol: Coordination, partition: int
) -> None:
    """No time passes here, so no partition resends on a tick."""
    for dies_at in range(12):
        world = Cores(2)
        ids = opened(world, alice=0, bob=1)
        world.command(transfer(ids["alice"], ids["bob"], 30, protocol=protocol))
        for _ in range(dies_at):
            if world.bag:
                world.deliver()
        world.bag = [each for each in world.bag if each.partition != partition]
        for each in (0, 1, COORDINATOR):
            world.restart(each)
        world.deliver_all()
        assert world.columns(ids["bob"]) == (30, 0, 0)


@examples(240)
@given(st.sampled_from(list(PROTOCOLS)), st.integers(0, 2**32))
def test_transfers_stay_atomic_under_loss_duplication_delay_and_crashes(
    protocol: Coordination, seed: int
) -> None:
    rng = Random(seed)
    world = Cores(3)
    ids = opened(world, a=0, b=1, c=2, d=0)
    sent: list[Transfer] = []
    for number in range(12):
        payer, payee = rng.sample(list(ids.values()), 2)
        chosen = protocol if rng.random() < 0.8 else rng.choice(list(PROTOCOLS))
        sent.append(transfer(payer, payee, rng.choice([1, 40, 90]), f"t{number}", chosen))
        world.command(sent[-1])
        shake(world, rng, 8)
        world.command(rng.choice(sent))
    world.settle()
    for command in sent:  # proxies resend commands that waited for a lock when a writer died
        world.command(command)
    world.settle()
    world.check_settled()
    check_books(world, sent)


def check_books(world: Cores, sent: list[Transfer]) -> None:
    """Check that balances follow from the outcomes, and that each transfer has one outcome."""
    books: dict[str, int] = {}
    by_name = {(each.from_account_id, each.transaction_id): each for each in sent}
    decided = world.decided()
    for name, (_, reason) in decided.items():
        if reason is None:
            command = by_name[name]
            payer, payee = command.from_account_id, command.to_account_id
            books[payer] = books.get(payer, 0) - command.amount_minor
            books[payee] = books.get(payee, 0) + command.amount_minor
    assert decided.keys() == by_name.keys()
    for account_id, posted in books.items():
        assert world.columns(account_id) == (posted, 0, 0)
