"""An account may be changed at any point during a cross-partition transfer."""

import pytest

from contracts.coordination import Coordination, Step
from contracts.messages.commands import AccountStatus
from contracts.messages.events import AccountChangeRejected, TransferRejected
from contracts.protocols import PROTOCOLS
from contracts.rejections import Rejection
from tests.writer.world import Cores, changed, opened, outcomes, transfer

ALL_PROTOCOLS = pytest.mark.parametrize("protocol", PROTOCOLS)
OPEN, FROZEN, CLOSED = AccountStatus


@ALL_PROTOCOLS
def test_a_frozen_account_receives_from_another_partition_but_does_not_pay(
    protocol: Coordination,
) -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1)
    world.command(changed(world, ids["alice"], FROZEN))
    (rejected,) = world.command(transfer(ids["alice"], ids["bob"], 30, protocol=protocol))
    assert isinstance(rejected, TransferRejected)
    assert rejected.reason is Rejection.FROM_ACCOUNT_NOT_OPEN
    world.command(transfer(ids["bob"], ids["alice"], 20, protocol=protocol))
    world.settle()
    assert world.columns(ids["alice"]) == (20, 0, 0)
    world.check_settled()


@ALL_PROTOCOLS
def test_a_transfer_to_a_closed_account_is_rejected_and_the_payer_keeps_its_money(
    protocol: Coordination,
) -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1)
    world.command(changed(world, ids["bob"], CLOSED))
    world.command(transfer(ids["alice"], ids["bob"], 30, protocol=protocol))
    world.settle()
    assert outcomes(world, ids["alice"]) == [Rejection.TO_ACCOUNT_CLOSED]
    assert world.columns(ids["alice"]) == world.columns(ids["bob"]) == (0, 0, 0)
    world.check_settled()


@ALL_PROTOCOLS
def test_a_payment_that_has_begun_ends_though_both_accounts_are_frozen(
    protocol: Coordination,
) -> None:
    """Only first steps are rejected. Otherwise money that has left its payer could get lost."""
    reasons = set()
    for after in range(12):
        world = Cores(2)
        ids = opened(world, alice=0, bob=1)
        world.command(transfer(ids["alice"], ids["bob"], 30, protocol=protocol))
        for _ in range(after):
            if world.bag:
                world.deliver()
        for account_id in ids.values():
            world.command(changed(world, account_id, FROZEN))
        world.settle()
        (reason,) = outcomes(world, ids["alice"])
        assert world.columns(ids["bob"])[0] == (30 if reason is None else 0)
        world.check_settled()
        reasons.add(reason)
    takes_at_once = protocol is Coordination.CHOREOGRAPHY
    assert reasons == ({None} if takes_at_once else {None, Rejection.FROM_ACCOUNT_NOT_OPEN})


@pytest.mark.slow
@ALL_PROTOCOLS
@pytest.mark.parametrize("salary", [0, 30])
@pytest.mark.parametrize("payee", ["bob", "nobody"])
@pytest.mark.parametrize(("status", "limit"), [(CLOSED, 100), (OPEN, 0)])
def test_no_step_violates_the_new_settings_whenever_an_account_is_changed(
    protocol: Coordination, salary: int, payee: str, status: AccountStatus, limit: int
) -> None:
    """Closing is rejected while a refund, a release or a reserved credit could still arrive."""
    for after in range(12):
        for name in ("alice", "bob"):
            world = Cores(2)
            ids = opened(world, alice=0, bob=1, carol=0)
            if salary:
                world.command(transfer(ids["carol"], ids["alice"], salary, "salary"))
            payee_id = ids.get(payee) or world.account(payee, 1)
            world.command(transfer(ids["alice"], payee_id, 30, protocol=protocol))
            for _ in range(after):
                if world.bag:
                    world.deliver()
            world.command(changed(world, ids[name], status, limit))
            world.settle()
            world.check_settled()
            accounts = world.partitions()[world.slots.partition_of(ids[name])].accounts
            if accounts.status(accounts.numbers[ids[name]]) is CLOSED:
                assert world.columns(ids[name]) == (0, 0, 0)


def test_an_account_is_not_closed_while_a_refund_a_release_or_a_payment_may_come() -> None:
    world = Cores(2)
    ids = opened(world, alice=0, bob=1, carol=0, dave=0)
    world.command(transfer(ids["carol"], ids["alice"], 30, "salary"))
    world.command(transfer(ids["dave"], ids["bob"], 20, protocol=Coordination.TCC))
    world.deliver()  # to the coordinator
    world.deliver(Step.TRY_DEBIT)
    world.deliver(Step.TRY_CREDIT)
    world.command(transfer(ids["alice"], ids["bob"], 30))
    set_aside = {"alice": (0, 0, 30), "dave": (0, 20, 0), "bob": (0, 0, 20)}
    for name, columns in set_aside.items():
        assert world.columns(ids[name]) == columns
        assert world.command(changed(world, ids[name], CLOSED)) == [
            AccountChangeRejected(ids[name], Rejection.ACCOUNT_IN_USE)
        ]
    world.settle()
    world.check_settled()


def test_a_change_waits_while_its_account_is_locked() -> None:
    """The vote of a locked account depends on its settings."""
    world = Cores(2)
    ids = opened(world, alice=0, bob=1)
    world.command(transfer(ids["alice"], ids["bob"], 60, protocol=Coordination.TWO_PHASE_COMMIT))
    while not world.partitions()[0].layer.reservations.locks:
        world.deliver()
    assert world.command(changed(world, ids["alice"], OPEN, limit=0)) == []
    events = world.deliver_all()
    assert AccountChangeRejected(ids["alice"], Rejection.ACCOUNT_IN_USE) in events
    assert world.columns(ids["alice"]) == (-60, 0, 0)
