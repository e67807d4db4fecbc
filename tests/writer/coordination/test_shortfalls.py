"""A transfer is never rejected for funds because of another one that fails."""

import pytest

from contracts.coordination import Coordination, Step
from contracts.limits import SHARE_RESEND_TICKS_MAX, WAIT_MS_DEFAULT
from contracts.messages.commands import OpenAccount, Transfer
from contracts.messages.events import TransferCompleted, TransferRejected, TransferSent
from contracts.protocols import PROTOCOLS
from contracts.rejections import Rejection
from tests.support.transfer_batches import queued
from tests.writer.stories import outcome
from tests.writer.world import Cores, opened, transfer
from writer.service.queue import parts_of


class Shop:
    """The account `shop` can pay 10. `near` shares its partition, `nobody` doesn't exist."""

    def __init__(self) -> None:
        self.world = world = Cores(3)
        self.ids = opened(world, near=0, alice=1, far=2)
        self.ids |= {"shop": world.account("shop", 0), "nobody": world.account("nobody", 1)}
        world.command(OpenAccount(self.ids["shop"], "USD", 10))

    def payment(
        self, name: str, payee: str, amount: int, protocol: Coordination = Coordination.CHOREOGRAPHY
    ) -> Transfer:
        return transfer(self.ids["shop"], self.ids[payee], amount, name, protocol)

    def pay(self, name: str, payee: str, amount: int) -> list[type]:
        return [*map(type, self.world.command(self.payment(name, payee, amount)))]

    def settle_oldest(self) -> None:
        """Deliver the oldest credit and its acknowledgement, and nothing else."""
        self.world.deliver()
        acknowledgement = self.world.bag.pop()
        self.world.step(acknowledgement.partition, acknowledgement.message)

    def reasons(self) -> dict[str, Rejection | None]:
        return {key[1]: reason for key, (_, reason) in self.world.decided().items()}


@pytest.mark.slow
@pytest.mark.parametrize("first", PROTOCOLS)
@pytest.mark.parametrize("second", PROTOCOLS)
@pytest.mark.parametrize("payee", ["alice", "near"])
@pytest.mark.parametrize("other", ["nobody", "far"])
def test_a_good_transfer_is_rejected_only_if_the_other_one_completes(
    first: Coordination, second: Coordination, payee: str, other: str
) -> None:
    """The good one arrives after each message of the other in turn. No time passes."""
    for delivered in range(8):
        shop = Shop()
        shop.world.command(shop.payment("other", other, 10, first))
        for _ in range(delivered):
            if shop.world.bag:
                shop.world.deliver()
        shop.world.command(shop.payment("good", payee, 10, second))
        shop.world.deliver_all()
        reasons = shop.reasons()
        if other == "nobody":
            assert reasons["good"] is None
        else:
            assert {*reasons.values()} == {None, Rejection.INSUFFICIENT_FUNDS}
        shop.world.check_settled()


def test_a_debit_that_lacks_more_than_can_come_back_is_rejected_at_once() -> None:
    shop = Shop()
    shop.pay("other", "nobody", 10)
    assert shop.pay("large", "near", 11) == [TransferRejected]


def test_a_credit_that_is_only_reserved_is_not_waited_for() -> None:
    shop = Shop()
    shop.world.command(transfer(shop.ids["alice"], shop.ids["shop"], 5, "in", Coordination.TCC))
    shop.world.deliver()
    shop.world.deliver(Step.TRY_CREDIT)
    assert shop.pay("large", "near", 11) == [TransferRejected]


def test_a_debit_that_waits_too_long_stays_undecided_with_its_key_unused() -> None:
    shop = Shop()
    shop.pay("other", "nobody", 10)
    assert shop.pay("good", "near", 10) == []
    shop.world.now_ms += WAIT_MS_DEFAULT + 1
    shop.world.settle()
    assert "good" not in shop.reasons()
    assert shop.pay("good", "near", 7) == [TransferCompleted]


def test_later_transfers_do_not_postpone_a_rejection() -> None:
    shop = Shop()
    shop.world.command(transfer(shop.ids["near"], shop.ids["shop"], 1, "in"))
    shop.pay("earlier", "alice", 2)
    assert shop.pay("large", "near", 10) == []
    shop.world.command(transfer(shop.ids["near"], shop.ids["shop"], 2, "more"))
    assert shop.pay("later", "far", 2) == [TransferSent]
    shop.settle_oldest()
    assert shop.reasons()["large"] is Rejection.INSUFFICIENT_FUNDS
    assert "later" not in shop.reasons()


def test_a_stream_of_failing_transfers_does_not_starve_a_good_one() -> None:
    shop = Shop()
    shop.pay("failing0", "nobody", 1)
    assert shop.pay("good", "near", 10) == []
    for number in (1, 2):
        shop.pay(f"failing{number}", "nobody", 1)
        shop.settle_oldest()
    assert shop.reasons()["good"] is None


def test_an_abandoned_debit_stops_holding_up_the_later_ones() -> None:
    shop = Shop()
    shop.pay("failing", "nobody", 1)
    shop.pay("abandoned", "near", 10)
    shop.pay("stuck", "far", 1)
    shop.settle_oldest()
    assert shop.pay("small", "near", 1) == []
    shop.world.now_ms += WAIT_MS_DEFAULT + 1
    for _ in range(2 * SHARE_RESEND_TICKS_MAX):
        shop.world.tick(0)
    assert shop.pay("small", "near", 1) == [TransferCompleted]


@pytest.mark.parametrize(
    ("payee", "then"), [("alice", "insufficient_funds"), ("nobody", "accepted")]
)
def test_the_rows_of_a_batch_that_depend_on_an_unsettled_one_are_deferred(
    payee: str, then: str
) -> None:
    shop = Shop()
    rest = [shop.payment("large", "near", 9), shop.payment("small", "near", 1)]
    unrelated = transfer(shop.ids["near"], shop.ids["far"], 1)
    events = shop.world.transfer_batch(shop.payment("first", payee, 9), *rest, unrelated)
    assert [*map(outcome, events)] == ["sent", "deferred", "deferred", "sent"]
    shop.world.deliver_all()
    assert [*map(outcome, shop.world.transfer_batch(*rest))] == [then, "accepted"]


def test_a_batch_that_is_decided_in_parts_keeps_its_order_too() -> None:
    shop = Shop()
    rows = [("first", "nobody", 9), ("large", "near", 10), ("small", "near", 1)]
    (part,) = parts_of(queued([shop.payment(*row) for row in rows]))
    assert [*map(type, shop.world.decide(0, part))] == [TransferSent]
    shop.world.deliver_all()
    assert shop.reasons() == {"first": Rejection.TO_ACCOUNT_NOT_FOUND, "large": None}


def test_a_vote_that_waits_for_funds_does_not_deadlock_with_a_credit_to_its_payee() -> None:
    shop = Shop()  # alice sorts before shop, so she is locked first
    world = shop.world
    world.command(shop.payment("voted", "alice", 10, Coordination.TWO_PHASE_COMMIT))
    world.command(shop.payment("saga", "alice", 10, Coordination.ORCHESTRATION))
    world.deliver_all()
    assert shop.reasons() == {"saga": None, "voted": Rejection.INSUFFICIENT_FUNDS}
