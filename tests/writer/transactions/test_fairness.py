"""One caller can't fill what all callers share, or have a refund overtaken forever."""

from collections.abc import Callable, Iterable
from itertools import count, islice
from random import Random
from typing import Final

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from contracts.coordination import Coordination, Step
from contracts.limits import (
    BATCH_FRAME_TRANSFERS_MAX,
    CALLER_WAITING_COMMANDS_MAX,
    DESTINATION_TRANSFERS_MAX,
    IDLE_TICKS_MAX,
    TRANSACTION_TRANSFERS_MAX,
)
from contracts.messages.commands import (
    AccountStatus,
    Caller,
    Command,
    Limits,
    Period,
    SpendingLimit,
    Transaction,
    Transfer,
    weight_of,
)
from contracts.messages.events import (
    CoordinationBegun,
    Event,
    TransactionBegun,
    TransactionCompleted,
    TransactionFinished,
    TransferCompleted,
    TransferSent,
    TransferStarted,
)
from contracts.messages.steps import Coordinate, TakeStep
from contracts.partitions import COORDINATOR
from contracts.rejections import Rejection
from tests.support.strategies import examples
from tests.writer.transactions.market import ANN, Market, outcome_of
from tests.writer.transactions.requests import chargeback, cited, forced, lock
from tests.writer.world import changed
from writer.core.waits import CALLER_AWAITING_MAX

PLATFORM: Final = Caller("platform", may_debit_any=True)
GREEDY: Final = Caller("greedy", may_debit_any=True)
"""It needs no more than its own accounts, but the market's belong to several owners."""


@pytest.fixture
def market() -> Market:
    return Market(4)


def send(market: Market, commands: Iterable[Command], size: int = 128) -> list[Event]:
    """Send commands of one partition in frames. Return the events that they cause at once."""
    events, rest = [], iter(commands)
    while frame := [*islice(rest, size)]:
        events += market.command(*frame)
    return events


def deliver_round(market: Market) -> list[Event]:
    """Deliver the messages that are under way, but not those that they cause."""
    under_way = [*market.bag]
    market.lose_all()
    return [event for each in under_way for event in market.step(each.partition, each.message)]


def tcc(market: Market, text: str, transaction_id: str, caller: Caller) -> Transfer:
    return replace(market.transfer(text, transaction_id, Coordination.TCC), caller=caller)


# --- tables ---


@pytest.mark.slow
def test_a_caller_at_its_limit_of_transactions_holds_up_no_other(market: Market) -> None:
    numbers = range(DESTINATION_TRANSFERS_MAX + 4)
    flood = (market.transaction("ann bob 1, bob ann 1", f"t{at}", caller=GREEDY) for at in numbers)
    assert len(send(market, flood)) == DESTINATION_TRANSFERS_MAX
    market.restart(1)
    market.lose_all()
    assert market.command(market.transaction("ann bob 1", "more", caller=GREEDY)) == []
    strangers = market.transaction("ann bob 1, ann bob 2", "stranger", caller=ANN)
    platforms = replace(forced(market, "ann bob 5"), caller=PLATFORM)
    market.command(strangers, platforms)
    finished = [each for each in market.deliver_all() if isinstance(each, TransactionFinished)]
    assert [each.reason for each in finished] == [None, None]


def test_a_caller_at_its_limit_of_coordinated_transfers_holds_up_no_other(market: Market) -> None:
    numbers = range(DESTINATION_TRANSFERS_MAX + 4)
    started = send(market, (tcc(market, "bank bob 1", f"t{at}", GREEDY) for at in numbers))
    assert len(started) == DESTINATION_TRANSFERS_MAX
    assert market.partitions()[3].full_destinations == [(2, True, "greedy")]
    requests = [each.message for each in market.bag]
    for at in range(0, len(requests), 512):
        market.step(COORDINATOR, *requests[at : at + 512])
    steps = [each.message for each in market.bag if isinstance(each.message, TakeStep)]
    assert {each.caller_name for each in steps} == {"greedy"}
    market.lose_all()

    market.command(tcc(market, "ann bob 1", "from elsewhere", GREEDY))
    assert isinstance(market.bag[0].message, Coordinate)
    assert market.deliver() == [], "the coordinator has no room for this caller either"
    (event,) = market.command(tcc(market, "bank bob 7", "other", PLATFORM))
    assert isinstance(event, TransferStarted)
    assert isinstance(market.deliver_all()[0], CoordinationBegun)
    assert market.posted("bob") == [107]


@pytest.mark.slow
@pytest.mark.parametrize("memo", ["", "m" * 500], ids=["by count", "by size"])
def test_a_caller_that_fills_an_outbox_leaves_room_for_another(market: Market, memo: str) -> None:
    names = (f"t{number}" for number in count())

    def sent_count(size: int, caller: Caller) -> int:
        one = replace(market.transfer("bank bob 1"), memo=memo, caller=caller)
        events = market.transfer_batch(
            *(replace(one, transaction_id=n) for n in islice(names, size))
        )
        return sum(isinstance(each, TransferSent) for each in events)

    while sent_count(1_000 if memo else BATCH_FRAME_TRANSFERS_MAX, GREEDY):
        pass
    market.restart(3)
    assert market.command(replace(market.transfer("bank bob 1", "more"), caller=GREEDY)) == []
    assert sent_count(1_000, PLATFORM) == 1_000
    (event,) = market.command(replace(market.transfer("bank bob 1", "single"), caller=PLATFORM))
    assert isinstance(event, TransferSent)


def test_a_caller_at_its_limit_of_blocked_commands_leaves_room_for_another(market: Market) -> None:
    lock(market, "ann bob 1", Step.PREPARE_DEBIT)
    numbers = range(2 * CALLER_WAITING_COMMANDS_MAX)
    send(market, (replace(market.transfer("ann amy 1", f"t{at}"), caller=GREEDY) for at in numbers))
    assert market.machines[1].waits.blocked_weight == CALLER_WAITING_COMMANDS_MAX
    market.command(replace(market.transfer("amy ann 1", "other"), caller=ANN))
    completed = [each for each in market.deliver_all() if isinstance(each, TransferCompleted)]
    assert completed[-1].transaction_id == "other"


def test_a_caller_at_its_limit_of_waiting_debits_leaves_room_for_another(market: Market) -> None:
    market.command(market.transaction("ann nobody 100", "doomed"))
    large = market.transaction(", ".join(["ann amy 1"] * TRANSACTION_TRANSFERS_MAX), caller=GREEDY)
    room = CALLER_AWAITING_MAX // weight_of(large)
    send(market, (replace(large, transaction_id=f"t{at}") for at in range(room + 50)), size=7)
    (queues,) = market.machines[1].waits.awaiting.values()
    assert [*map(len, queues.values())] == [room]
    market.command(replace(large, transaction_id="other", caller=ANN))
    assert [*map(len, queues.values())] == [room, 1]


# --- refunds ---

MakeRefund = Callable[[str, str, Caller], Transaction]
"""Takes the transfers, the transaction id and the caller."""


@pytest.fixture
def refund(market: Market) -> MakeRefund:
    """Pay a circle across the partitions 0 to 2, and return a maker of its refunds."""
    circle = market.transaction("cat ann 50, ann bob 50, bob ann 50, ann cat 50", "circle")
    assert market.run(circle) is None
    return lambda text, name, caller: cited(market.transaction(text, name, caller=caller), circle)


DOOMED: Final = "ann cat 1, bob ann 50, dan bob 50"
"""It holds a part of Ann's refunds to Cat while it waits for its turn at Bob's. Then it fails."""


@pytest.mark.parametrize("caller", [GREEDY, PLATFORM], ids=["same caller", "another caller"])
@pytest.mark.parametrize("text", ["cat ann 1, ann cat 50", "ann cat 50"], ids=["share", "driver"])
def test_a_stream_of_doomed_refunds_does_not_overtake_a_waiting_one(
    market: Market, refund: MakeRefund, text: str, caller: Caller
) -> None:
    names = (f"doomed-{number}" for number in count())
    send(market, (refund(DOOMED, next(names), GREEDY) for _ in range(8)))
    market.command(refund(text, "whole", caller))
    outcomes = {}
    for _ in range(60):
        market.command(refund(DOOMED, next(names), GREEDY))
        for event in deliver_round(market):
            if isinstance(event, TransactionFinished):
                outcomes[event.transaction_id] = event.reason
    assert [name for name, reason in outcomes.items() if reason is None] == ["whole"]
    market.settle()
    market.check_settled()


@pytest.mark.parametrize(
    ("is_forced", "passed_by"), [(True, []), (False, ["doomed-1"])], ids=["forced", "not forced"]
)
def test_a_refund_does_not_wait_for_the_backlog_of_another_caller(
    market: Market, refund: MakeRefund, passed_by: list[str], *, is_forced: bool
) -> None:
    backlog = (refund("ann cat 50, dan bob 1", f"doomed-{at}", GREEDY) for at in range(20))
    assert len(send(market, backlog)) == 1
    whole = refund("ann cat 50", "whole", PLATFORM)
    assert market.command(chargeback(whole) if is_forced else whole) == [], "one is in flight"
    events = market.deliver_all()
    begun = [each.transaction_id for each in events if isinstance(each, TransactionBegun)]
    assert begun[: begun.index("whole")] == passed_by
    assert market.posted("cat") == [150]


@pytest.mark.parametrize(
    ("text", "is_forced", "passes"),
    [
        ("ann amy 25", False, True),  # another payee
        ("ann cat 20", False, True),  # the bound has room for both
        ("ann cat 21", False, False),
        ("ann cat 50", True, True),
    ],
)
def test_a_waiting_refund_holds_up_only_those_that_compete_for_its_bound(
    market: Market, text: str, *, is_forced: bool, passes: bool
) -> None:
    market.run(market.transfer("bank amy 50"))
    sale = market.transaction("cat ann 50, amy ann 50", "sale")
    assert market.run(sale) is None
    market.command(market.transaction("ann nobody 175", "doomed"))
    assert market.command(cited(market.transaction("ann cat 30", "short", caller=ANN), sale)) == []
    other = cited(market.transaction(text, "other", caller=PLATFORM), sale)
    assert bool(market.command(chargeback(other) if is_forced else other)) == passes


def test_small_refunds_do_not_overtake_one_that_waits_for_the_exempt_part(market: Market) -> None:
    sale = market.transaction("cat ann 50, ann dan 20", "sale")
    market.run(sale)
    limits = Limits(None, SpendingLimit(100, Period.DAY))
    change = changed(market, market.ids["ann"], AccountStatus.OPEN, 0, "ann")
    market.run(replace(change, limits=limits))
    small = cited(market.transaction("ann cat 1, dan bob 1", "in flight", caller=GREEDY), sale)
    assert market.command(small)
    assert market.command(cited(market.transaction("ann cat 30", "exempt"), sale)) == []
    assert market.command(replace(small, transaction_id="later")) == []


def test_no_debit_queues_behind_a_refund_that_has_lost_its_turn(market: Market) -> None:
    sale = market.transaction("cat ann 50", "sale")
    market.run(sale)
    market.run(market.transfer("ann bank 100", "payout"))
    market.command(market.transaction("ann nobody 10", "fails"))
    overtaken = cited(market.transaction("ann cat 50", "overtaken"), sale)
    market.command(overtaken, market.transaction("ann bank 10", "overtakes"))
    market.deliver_to("ann", "nobody")
    assert market.command(market.transfer("ann amy 1", "queues")) == []
    forced_refund = chargeback(cited(market.transaction("ann cat 1", "chargeback"), sale))
    events = market.command(forced_refund, overtaken)
    assert [type(each) for each in events] == [TransactionBegun, TransferCompleted]


@examples(10)
@given(st.integers(0, 2**32))
def test_refunds_that_need_several_bounds_never_wait_for_each_other_in_a_cycle(seed: int) -> None:
    """No request is resent and no time passes, so each refund must be woken in its turn."""
    rng = Random(seed)
    market = Market(4)
    sale = market.transaction("cat ann 30, bob ann 30, dan ann 30", "sale")
    market.run(sale)
    market.run(market.transfer("bank ann 500"))
    for number in range(12):
        payees = rng.sample(["cat", "bob", "dan"], rng.randint(1, 3))
        legs = [f"ann {payee} {rng.choice((16, 30))}" for payee in payees]
        caller = rng.choice((ANN, GREEDY, PLATFORM))
        doomed = market.transaction(", ".join([*legs, "dan bob 1"]), f"r{number}", caller=caller)
        market.command(cited(doomed, sale))
    finished = [each for each in market.deliver_all() if isinstance(each, TransactionFinished)]
    assert len(finished) == 12


def test_a_refund_keeps_its_place_while_it_waits_for_a_lock(
    market: Market, refund: MakeRefund
) -> None:
    lock(market, "ann dan 1", Step.PREPARE_DEBIT)
    assert market.command(chargeback(refund("ann cat 50", "chargeback", PLATFORM))) == []
    needs_no_funds = refund("ann cat 1, bob ann 50, dan bob 50", "doomed", GREEDY)
    assert market.command(needs_no_funds) == []
    market.settle()
    assert market.posted("cat") == [150]


def test_a_refund_without_room_to_wait_for_a_lock_holds_up_no_other(
    market: Market, refund: MakeRefund
) -> None:
    """With a stream of votes, the payee could otherwise repeat this at every resend."""
    lock(market, "ann dan 1", Step.PREPARE_DEBIT)
    numbers = range(CALLER_WAITING_COMMANDS_MAX)
    send(market, (replace(market.transfer("ann amy 500", f"t{at}"), caller=ANN) for at in numbers))
    dropped = refund("ann cat 1", "dropped", ANN)
    whole = refund("ann cat 50", "whole", PLATFORM)
    assert market.command(dropped, whole, dropped) == []
    market.deliver_all()
    assert market.posted("cat") == [150]


@pytest.mark.parametrize("is_abandoned", [False, True])
def test_a_refund_that_no_longer_waits_holds_up_no_other(*, is_abandoned: bool) -> None:
    market = Market(4)
    sale = market.transaction("amy ann 50, ann amy 50", "sale")
    market.run(sale)
    market.command(market.transaction("ann nobody 100", "doomed"))
    waiting = cited(market.transaction("ann amy 50", "waiting", caller=ANN), sale)
    needs_no_funds = market.transaction("ann amy 50, amy ann 50", "behind", caller=PLATFORM)
    behind = cited(needs_no_funds, sale)
    assert market.command(waiting, behind) == []
    if is_abandoned:
        market.now_ms += 60_000
        events = []
        for _ in range(IDLE_TICKS_MAX + 1):
            events += market.command(behind) + market.tick(1)
    else:
        market.command(changed(market, market.ids["ann"], AccountStatus.OPEN, 0, "bob"))
        events = market.command(waiting)
    completed = [each for each in events if isinstance(each, TransactionCompleted)]
    assert [each.transaction_id for each in completed] == ["behind"]


def test_a_stranger_to_a_payment_is_rejected_without_waiting_in_its_queue(
    market: Market, refund: MakeRefund
) -> None:
    send(market, (refund("ann cat 50", name, GREEDY) for name in ("first", "second")))
    (event,) = market.command(refund("amy ann 1", "probe", ANN))
    assert outcome_of(event) == (Rejection.ORIGINAL_NOT_FOUND, 0)
