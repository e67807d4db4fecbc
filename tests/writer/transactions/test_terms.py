"""Refunds, forced debits and transfers that pay what is available, in one partition and in four."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from contracts.coordination import Coordination, Step
from contracts.limits import AMOUNT_MINOR_MAX as MAX
from contracts.messages.commands import (
    AccountStatus,
    CountedRefund,
    Force,
    ForcedRefund,
    Refund,
    UpTo,
)
from contracts.messages.events import TransferDeduplicated, TransferForbidden
from contracts.messages.frames import COMMAND_FRAME, CommandFrame
from contracts.rejections import Rejection as R  # noqa: N817  # keeps the tables readable
from infra.broker.port import StoredMessage
from infra.storage.sorted_runs import by_fingerprint
from tests.support.strategies import examples
from tests.writer.snapshots import frozen, restored
from tests.writer.transactions.market import BOB, Market, Outcome, outcome_of
from tests.writer.transactions.requests import chargeback, forced, lock, refund, up_to
from tests.writer.world import changed, shake
from writer.service.queue import queued_frame


@pytest.fixture(params=[1, 4], ids=["one partition", "four partitions"])
def market(request: pytest.FixtureRequest) -> Market:
    return Market(request.param)


# --- refunds ---


@pytest.mark.parametrize(
    "story",
    [
        pytest.param([("bob ann 25", None), ("bob ann 1", (R.REFUND_EXCEEDED, 0))], id="all"),
        pytest.param(
            [("bob ann 4", None), ("bob ann 22", (R.REFUND_EXCEEDED, 0)), ("bob ann 21", None)],
            id="in parts",
        ),
        pytest.param([("bob ann 20, bob ann 6", (R.REFUND_EXCEEDED, 1))], id="legs add up"),
        pytest.param(
            [("bob ann 25, cat ann 4", (R.REFUND_EXCEEDED, 1)), ("bob ann 25, cat ann 3", None)],
            id="each pair has its own allowance, which a failure gives back",
        ),
        pytest.param(
            [("cat ann 3, bob ann 1", None), ("bob ann 1, cat ann 1", (R.REFUND_EXCEEDED, 1))],
            id="whoever is the first payer",
        ),
        pytest.param([("dan ann 1", (R.ORIGINAL_NOT_FOUND, 0))], id="another payer"),
        pytest.param([("bob ann 1, bob amy 1", (R.ORIGINAL_NOT_FOUND, 1))], id="another payee"),
    ],
)
def test_refunds_return_at_most_what_was_paid(
    market: Market, story: list[tuple[str, Outcome]]
) -> None:
    for number, (text, outcome) in enumerate(story):
        assert market.run(refund(market, text, f"r{number}")) == outcome
        for partition in range(market.partition_count):
            market.restart(partition)


def test_a_refunds_retry_names_the_same_original_whatever_the_proxy_found(market: Market) -> None:
    command = refund(market, "bob ann 20")
    early = replace(command, terms=Refund(market.ids["ann"], "order", (0,)))
    assert market.run(early) == market.run(command) == (R.ORIGINAL_NOT_FOUND, 0)
    for other in (refund(market, "bob ann 20", of="other"), replace(command, terms=None)):
        assert market.run(other) == (R.IDEMPOTENCY_CONFLICT, 0)


def test_a_stranger_learns_nothing_about_the_original(market: Market) -> None:
    for text in ("cat ann 1", "cat ann 4", "dan ann 1"):
        assert market.last_event(replace(refund(market, text), caller=BOB)) == TransferForbidden()


@pytest.mark.parametrize(
    ("first", "second"), [("dan ann 1", None), ("dan bank 1", (R.REFUND_EXCEEDED, 0))]
)
def test_a_refund_waits_for_one_in_flight_that_has_its_allowance(
    first: str, second: Outcome
) -> None:
    market = Market(4)
    market.command(refund(market, f"bob ann 20, {first}"))
    market.machines[2] = restored(list(frozen(market, 2)), 2, market.slots)
    command = refund(market, "bob ann 6", "second")
    assert market.command(command) == []
    market.deliver_all()
    assert market.is_settled()
    assert market.run(command) == second


def test_what_is_refunded_leaves_memory_with_a_flush(market: Market) -> None:
    home = market.slots.partition_of(market.ids["bob"])
    outcomes = market.machines[home].rules.outcomes
    for number in range(2):
        assert market.run(refund(market, "bob ann 10", f"r{number}")) is None
        outcomes.begin_flush()
        outcomes.abort_flush()
        market.stored[home] |= by_fingerprint(outcomes.begin_flush())
        outcomes.finish_flush()
        assert not len(outcomes.begin_flush())
    assert market.run(refund(market, "bob ann 6")) == (R.REFUND_EXCEEDED, 0)


@examples(20)
@given(st.integers(0, 2**32))
def test_concurrent_refunds_use_up_the_payment_and_no_more(seed: int) -> None:
    market, rng = Market(4), Random(seed)
    texts = ["bob ann 4", "cat ann 1, bob ann 4", "bob ann 4, dan ann 1", "bob ann 4, cat ann 9"]
    commands = [refund(market, rng.choice(texts), f"r{number}") for number in range(12)]
    commands += [refund(market, "bob ann 4", f"last{number}") for number in range(6)]
    commands += [chargeback(refund(market, "bob ann 4", f"forced{number}")) for number in range(3)]
    rng.shuffle(commands)
    for command in commands:
        market.command(command)
        shake(market, rng, 4)
    for command in commands:
        market.run(command)
    market.check_settled()
    bob, cat = market.posted("bob cat")
    assert bob == 100 - 24
    assert cat >= 100 - 3


# --- forced debits ---


@pytest.mark.parametrize(
    ("text", "status", "outcome"),
    [
        ("ann bob 150", AccountStatus.OPEN, None),
        ("ann amy 150", AccountStatus.FROZEN, None),
        ("ann nobody 150", AccountStatus.OPEN, (R.TO_ACCOUNT_NOT_FOUND, 0)),
        ("ann yen 150", AccountStatus.OPEN, (R.CURRENCY_MISMATCH, 0)),
        ("amy bob 1", AccountStatus.CLOSED, (R.FROM_ACCOUNT_NOT_OPEN, 0)),
        (f"bank amy {MAX - 399}", AccountStatus.OPEN, (R.BALANCE_LIMIT_EXCEEDED, 0)),
    ],
)
def test_a_forced_debit_passes_only_the_funds_check_and_a_freeze(
    market: Market, text: str, status: AccountStatus, outcome: Outcome
) -> None:
    if status is not AccountStatus.OPEN:
        market.change(text.split(maxsplit=1)[0], status)
    assert market.run(forced(market, text)) == outcome
    assert market.posted("ann") == [100 if outcome else -50]


def test_an_account_below_its_limit_spends_nothing_until_it_has_recovered(market: Market) -> None:
    market.run(market.hold(30))
    market.run(market.hold(30, "other"))
    market.run(forced(market, "ann bob 150"))
    assert market.run(market.transaction("ann bob 20", "capture", "h")) is None
    assert market.run(replace(market.hold(29, "less"), replaces="other")) is None
    assert market.change("ann", AccountStatus.FROZEN) is None
    assert market.change("ann", AccountStatus.OPEN) is None
    for number, protocol in enumerate(list(Coordination)[1:]):
        assert market.run(market.transfer("bank ann 10", f"in{number}", protocol)) is None
        assert (
            market.run(market.transfer("ann bob 1", f"out{number}", protocol))
            is R.INSUFFICIENT_FUNDS
        )
    for payer in ("bank", "dan"):
        market.transfer_batch(*(market.transfer(f"{payer} ann 1", f"b{at}") for at in range(20)))
    market.settle()
    market.restart(market.slots.partition_of(market.ids["ann"]))
    assert market.run(market.hold(1, "new")) is R.INSUFFICIENT_FUNDS
    market.run(market.transfer("bank ann 20", "recovery"))
    assert market.run(market.transfer("ann bob 1", "again")) is None


def test_the_overdraft_of_an_account_below_its_limit_cannot_be_lowered(market: Market) -> None:
    amy = market.ids["amy"]
    market.run(forced(market, "amy bob 50"))
    assert market.run(changed(market, amy, AccountStatus.OPEN, 10)) is None
    assert market.run(changed(market, amy, AccountStatus.OPEN, 9)) is R.ACCOUNT_IN_USE


def test_a_forced_debit_waits_for_a_vote_that_relies_on_its_funds() -> None:
    market = Market(4)
    lock(market, "ann bob 100", Step.PREPARE_DEBIT)
    assert market.command(forced(market, "ann amy 1")) == []
    market.settle()
    assert market.posted("ann") == [-1]


# --- paying what is available ---


@pytest.mark.parametrize(
    ("text", "held", "paid"),
    [("ann bob 60", 0, 60), ("ann bob 500", 0, 100), ("ann amy 500", 30, 70)],
)
def test_up_to_pays_the_least_of_the_amount_and_the_funds_once(
    market: Market, text: str, held: int, paid: int
) -> None:
    if held:
        market.run(market.hold(held))
    assert market.run(up_to(market, text)) is None
    market.run(market.transfer("bank ann 1000"))
    market.restart(market.slots.partition_of(market.ids["ann"]))
    assert isinstance(market.last_event(up_to(market, text)), TransferDeduplicated)
    assert market.posted("ann") == [1_100 - paid]
    exact = market.transaction(f"{text.rpartition(' ')[0]} {paid}", "payout")
    assert market.run(exact) == (R.IDEMPOTENCY_CONFLICT, 0)


def test_up_to_is_rejected_for_good_if_nothing_is_available(market: Market) -> None:
    assert market.run(up_to(market, "amy bob 5")) == (R.INSUFFICIENT_FUNDS, 0)
    market.run(market.transfer("bank amy 5"))
    assert market.run(up_to(market, "amy bob 5")) == (R.INSUFFICIENT_FUNDS, 0)


@pytest.mark.parametrize(("payee", "paid"), [("nobody", 100), ("bob", 60)])
def test_up_to_first_waits_for_money_that_may_come_back(payee: str, paid: int) -> None:
    market = Market(4)
    market.command(market.transfer(f"ann {payee} 40"))
    assert market.command(up_to(market, "ann amy 500")) == []
    assert outcome_of(market.deliver_all()[-1]) is None
    assert market.posted("amy") == [paid]


@pytest.mark.parametrize("later", [30, 60])
def test_up_to_is_not_reduced_by_a_later_transfer_that_fails(later: int) -> None:
    market = Market(4)
    market.command(market.transfer("ann bob 40"))
    assert market.command(up_to(market, "ann amy 500")) == []
    market.command(market.transfer(f"ann yen {later}", "later"))
    market.deliver_to("ann", "bob")
    market.settle()
    assert market.posted("ann amy") == [0, 60]


# --- forged commands ---


def test_a_writer_drops_terms_that_no_proxy_would_send() -> None:
    market = Market(1)
    one, two = market.transaction("bob ann 5"), market.transaction("bob ann 5, cat ann 5")
    valid = replace(one, terms=UpTo(5))
    for command in (
        valid,
        replace(one, terms=UpTo(6)),
        replace(two, terms=Force()),
        replace(one, terms=UpTo(5), hold_id="h"),
        replace(two, terms=Force(), hold_id="h"),
        replace(one, terms=ForcedRefund("a", "t", (5,)), hold_id="h"),
        replace(two, terms=ForcedRefund("a", "t", (5, 5))),
        replace(one, terms=CountedRefund("a", "t", (5,), received_minor=(0,))),
        replace(one, terms=CountedRefund("a", "t", (5,), exempt_minor=(5,))),
        replace(two, terms=Refund("a", "t", (5,))),
        replace(one, terms=Refund("a", "t", (5,), (0,))),
        replace(one, terms=Refund("a\0", "t", (5,))),
    ):
        data = COMMAND_FRAME.encode(CommandFrame("proxy", 1, [command]))
        queued = queued_frame(0, StoredMessage(sequence=1, subject="", data=data, at_ns=0))
        assert (queued is not None) == (command is valid)
