"""Cross-partition transactions at chosen points of their protocol."""

import pytest
from msgspec.structs import replace

from contracts.coordination import Coordination, Sides, Step
from contracts.limits import (
    AMOUNT_MINOR_MAX,
    CALLER_LENGTH_MAX,
    CALLER_WAITING_COMMANDS_MAX,
    COMMAND_BYTES_MAX,
    DESTINATION_TRANSFERS_MAX,
    EVENT_BYTES_MAX,
    ID_LENGTH_MAX,
    TRANSACTION_TRANSFERS_MAX,
)
from contracts.messages.commands import (
    AccountStatus,
    Caller,
    CountedRefund,
    LinkedTransfer,
    OpenAccount,
    Transaction,
)
from contracts.messages.events import (
    SharePosted,
    ShareReserved,
    TransactionBegun,
    TransactionFinished,
    TransferAwaited,
    TransferCompleted,
    TransferDeferred,
)
from contracts.messages.frames import EVENT_FRAME, STEP_FRAME, StepFrame
from contracts.messages.steps import Ping, Pong, PostShare, ReserveShare, ShareResponse, TakeStep
from contracts.rejections import Rejection
from simulation.checks.states import replay
from tests.support.memos import LARGEST_MEMO, LONGEST_REFERENCE
from tests.writer.snapshots import frozen, restored
from tests.writer.transactions.market import ANN, BOB, Market, outcome_of
from tests.writer.transactions.requests import lock
from tests.writer.world import COORDINATED, Cores, changed
from writer.core.accounts.keys import key_of
from writer.core.machine import Machine
from writer.core.rules import Message, weight_of

CONFLICT = Rejection.IDEMPOTENCY_CONFLICT


@pytest.fixture
def market() -> Market:
    return Market(4)


def test_a_payment_to_three_partitions_takes_nine_events_and_names_their_ends(
    market: Market,
) -> None:
    events = market.command(market.transaction("ann bob 1, ann cat 1, ann dan 1"))
    events += market.deliver_all()
    kinds = [TransactionBegun, *[ShareReserved] * 3, *[SharePosted] * 4, TransactionFinished]
    assert [*map(type, events)] == kinds
    ends = tuple((partition, len(market.events(partition))) for partition in (0, 2, 3))
    assert events[-1] == TransactionFinished(market.ids["ann"], "t", None, None, ends)


def test_an_unfinished_transaction_is_counted_and_its_key_is_taken(market: Market) -> None:
    command = market.transaction("ann bob 1, amy cat 1, ann amy 1")
    market.command(command)
    partition = market.partitions()[1]
    assert (partition.unfinished_count, partition.oldest_started_at_ms) == (1, market.now_ms)
    assert market.command(command) == [TransferAwaited(market.ids["ann"], "t")]
    others = market.command(
        replace(command, hold_id="h"), market.transfer("ann bob 1"), market.transfer("amy cat 1")
    )
    assert [*map(outcome_of, others)] == [(CONFLICT, 0), CONFLICT, CONFLICT]
    batch = market.transfer_batch(market.transfer("ann amy 1"), market.transfer("amy ann 1"))
    assert (batch[0], outcome_of(batch[1])) == (TransferDeferred(), CONFLICT)
    market.settle()
    assert outcome_of(market.transfer_batch(market.transfer("ann amy 1"))[0]) is CONFLICT


@pytest.mark.parametrize("protocol", [Coordination.CHOREOGRAPHY, Coordination.TCC])
def test_the_key_of_an_unfinished_transfer_rejects_a_transaction(
    market: Market, protocol: Coordination
) -> None:
    market.command(market.transfer("ann bob 1", protocol=protocol))
    market.lose_all()
    assert outcome_of(market.command(market.transaction("ann amy 1"))[0]) == (CONFLICT, 0)
    assert market.run(market.transaction("cat dan 1, ann amy 1")) == (CONFLICT, 1)


def test_two_concurrent_orderings_of_one_transaction_never_both_pay(market: Market) -> None:
    commands = [*map(market.transaction, ["ann bob 5, dan cat 5", "dan cat 5, ann bob 5"])]
    for command in commands:
        market.command(command)
    assert [*map(market.run, commands)] == [(CONFLICT, 1), (CONFLICT, 1)]
    assert market.posted("ann dan") == [100, 100]


@pytest.mark.parametrize("transfers", ["bob ann 1, dan cat 1", "bob nobody 1, dan cat 1"])
def test_every_message_may_arrive_again_after_the_end(market: Market, transfers: str) -> None:
    market.command(market.transaction(transfers))
    sent = []
    while market.bag:
        sent.append(market.bag[0])
        market.deliver()
    market.bag = sent
    assert market.deliver_all() == []


def test_a_reservation_that_arrives_after_the_abort_reserves_nothing(market: Market) -> None:
    market.command(market.transaction("ann cat 1, ann nobody 1"))
    late = market.bag.pop(0)
    assert (late.partition, type(late.message)) == (0, ReserveShare)
    market.deliver_all()
    assert market.is_settled()
    assert market.step(late.partition, late.message) == []
    market.check_settled()


@pytest.mark.parametrize("delivered", [0, 1])
def test_a_stale_leader_neither_posts_nor_confirms_a_share_that_it_lacks(
    market: Market, delivered: int
) -> None:
    command = market.transaction("bob cat 1, cat dan 1, dan bob 1")
    market.command(command)
    for _ in range(delivered):
        market.deliver()
    market.lose_all()
    assert market.step(0, PostShare("t", command.transfers)) == []
    assert not any(getattr(each.message, "end_sequence", 0) for each in market.bag)


def test_a_stale_leader_reserves_no_credits_of_a_share_whose_debits_it_lacks(
    market: Market,
) -> None:
    transfers = market.transaction("bob cat 1, cat dan 1").transfers
    assert market.step(0, ReserveShare("t", transfers, Sides.CREDITS, None)) == []
    assert market.bag == []
    (late,) = market.step(0, ReserveShare("t", transfers, Sides.DEBITS, None))
    assert isinstance(late, ShareReserved)


@pytest.mark.parametrize("transfers", ["ann bob 1, cat bob 1", "ann bob 1, dan ann 1"])
def test_a_stale_driver_does_not_commit_on_a_later_leaders_reservation(
    market: Market, transfers: str
) -> None:
    """In the first case it lacks its own debits, and in the second its own credits."""
    command = market.transaction(transfers)
    current = Market(4)
    assert current.run(command) is None
    market.command(command)
    for sent in current.delivered:
        if isinstance(sent.message, ShareResponse):
            assert market.step(sent.partition, sent.message) == []


@pytest.mark.parametrize("protocol", COORDINATED)
def test_a_stale_leader_takes_no_step_of_another_transfer_with_the_same_key(
    market: Market, protocol: Coordination
) -> None:
    current = Market(4)
    assert current.run(current.transfer("ann bob 5", protocol=protocol)) is None
    market.command(market.transfer("ann bob 6", protocol=protocol))
    for sent in current.delivered:
        if sent.partition == 1 and isinstance(sent.message, TakeStep):
            assert market.step(sent.partition, sent.message) == []


def test_a_reservation_survives_time_a_freeze_and_a_new_owner(market: Market) -> None:
    market.command(market.transaction("bob amy 100", caller=BOB))
    market.deliver_to("amy")
    market.lose_all()
    market.pass_time(10**9)
    events = market.command(changed(market, market.ids["bob"], AccountStatus.FROZEN, 0, "ann"))
    events += market.command(changed(market, market.ids["amy"], AccountStatus.CLOSED))
    assert [*map(outcome_of, events)] == [None, Rejection.ACCOUNT_IN_USE]
    market.settle()
    assert market.posted("bob amy") == [0, 100]


@pytest.mark.parametrize(
    ("payee", "reason"), [("nobody", None), ("bob", Rejection.INSUFFICIENT_FUNDS)]
)
def test_a_batch_defers_what_depends_on_a_reservation(
    market: Market, payee: str, reason: Rejection | None
) -> None:
    market.command(market.transaction(f"ann {payee} 100"))
    transfer = market.transfer("ann amy 1", "small")
    assert market.transfer_batch(transfer) == [TransferDeferred()]
    market.settle()
    assert outcome_of(market.transfer_batch(transfer)[0]) is reason


def test_no_debit_waits_for_a_hold_or_for_a_reserved_credit(market: Market) -> None:
    market.run(market.hold(50))
    market.command(market.transaction("ann amy 1, bob ann 70, ann cat 70"))
    market.deliver_to("ann", "bob")
    assert market.columns(market.ids["ann"]) == (100, 51, 70)
    (event,) = market.command(market.transfer("ann amy 51", "over"))
    assert outcome_of(event) is Rejection.INSUFFICIENT_FUNDS


def test_a_snapshot_keeps_an_undecided_capture_and_what_may_come_back(market: Market) -> None:
    market.run(market.hold(50))
    market.command(market.transaction("ann nobody 50", "capture", "h"))
    market.command(market.transaction("ann nobody 50", "other"))
    market.machines[1] = restored(list(frozen(market, 1)), 1, market.slots)
    assert market.command(market.void(), market.transfer("ann amy 50", "waits")) == []
    market.settle()
    market.check_settled()
    assert market.posted("amy") == [50]


# --- two-phase commit ---


def test_transactions_and_holds_leave_the_funds_of_a_payers_vote(market: Market) -> None:
    lock(market, "ann bob 100", Step.PREPARE_DEBIT)
    waiting = market.transaction("ann amy 1"), market.hold(1)
    assert market.command(*waiting) == []
    market.settle()
    short = Rejection.INSUFFICIENT_FUNDS
    assert (market.run(waiting[0]), market.run(waiting[1])) == ((short, 0), short)


def test_a_transaction_and_a_vote_that_waits_for_its_funds_both_end(market: Market) -> None:
    market.command(market.transfer("cat ann 100", "2pc", Coordination.TWO_PHASE_COMMIT))
    market.command(market.transaction("cat nobody 100, ann bob 1"))
    reserve = market.bag.pop()
    market.deliver_all()
    assert market.partitions()[1].layer.reservations.locks
    market.bag.append(reserve)
    market.deliver_all()
    assert market.is_settled()
    assert market.posted("cat ann") == [0, 200]


def test_a_transaction_leaves_the_headroom_of_a_payees_vote(market: Market) -> None:
    lock(market, "bob ann 100", Step.PREPARE_CREDIT)
    pending, market.bag = market.bag, []
    market.command(changed(market, market.ids["amy"], AccountStatus.OPEN, AMOUNT_MINOR_MAX))
    (event,) = market.command(market.transaction(f"amy ann {AMOUNT_MINOR_MAX - 199}"))
    assert outcome_of(event) == (Rejection.BALANCE_LIMIT_EXCEEDED, 0)
    market.bag = pending
    market.settle()


# --- limits ---


def test_transactions_that_wait_for_a_lock_count_by_their_size(market: Market) -> None:
    lock(market, "ann bob 1", Step.PREPARE_DEBIT)
    transfers = ", ".join(["ann amy 1"] * 15)
    market.command(*(market.transaction(transfers, f"t{number}") for number in range(20)))
    assert market.machines[1].waits.blocked_weight == CALLER_WAITING_COMMANDS_MAX


def test_a_partition_without_a_leader_takes_only_its_own_capacity(market: Market) -> None:
    commands = [
        market.transaction("bank bob 1", f"t{at}") for at in range(DESTINATION_TRANSFERS_MAX)
    ]
    for at in range(0, len(commands), 256):
        market.command(*commands[at : at + 256])
    assert market.command(market.transaction("bank cat 1, bank bob 1", "over")) == []
    assert len(market.command(market.transaction("bank cat 1", "elsewhere"))) == 1


@pytest.mark.parametrize("is_refund", [False, True])
@pytest.mark.parametrize("is_rejected", [False, True])
@pytest.mark.parametrize("payer_partitions", [1, 2])
@pytest.mark.parametrize("count", [1, TRANSACTION_TRANSFERS_MAX])
def test_the_largest_transaction_and_its_events_are_no_larger_than_their_weight(
    count: int, payer_partitions: int, *, is_rejected: bool, is_refund: bool
) -> None:
    world, caller = Cores(2), Caller("c" * CALLER_LENGTH_MAX, may_debit_any=True)
    names = (f"{number:0{ID_LENGTH_MAX}}" for number in range(1_000))
    currency, transfers = "POINTS12", []
    for index in range(count):
        homes = index % payer_partitions, int(index == 0)
        ids = [next(n for n in names if world.slots.partition_of(n) == home) for home in homes]
        for account_id in ids[: 1 if is_rejected and index == 0 else 2]:
            world.command(OpenAccount(account_id, currency, AMOUNT_MINOR_MAX))
        memo = LONGEST_REFERENCE if index else LARGEST_MEMO
        transfers.append(LinkedTransfer(ids[0], ids[1], AMOUNT_MINOR_MAX, currency, memo))
    longest = "t" * ID_LENGTH_MAX
    largest = (AMOUNT_MINOR_MAX,) * count
    terms = CountedRefund(longest, longest, largest, (), largest, largest) if is_refund else None
    command = Transaction(longest, tuple(transfers), "", caller, terms)

    def check(message: Message, partition: int, *, has_event: bool) -> None:
        size = len(world.journals[partition][-1]) if has_event else 0
        assert size <= weight_of(message) * EVENT_BYTES_MAX

    check(command, 0, has_event=bool(world.command(command)))
    while world.bag:
        sent = world.bag[0]
        size = len(STEP_FRAME.encode(StepFrame("writer", 1, [sent.message])))
        assert size <= weight_of(sent.message) * COMMAND_BYTES_MAX
        check(sent.message, sent.partition, has_event=bool(world.deliver()))
    assert (outcome_of(world.events(0)[-1]) is not None) == is_rejected


# --- replay ---


@pytest.mark.parametrize(
    ("request_", "partition"),
    [("ann amy 1", 1), ("ann bob 1", 1), ("yen mint 1 JPY, ann yen 1", 1), ("hold", 1)],
)
def test_a_replay_stops_at_a_debit_that_its_caller_was_not_allowed(
    market: Market, request_: str, partition: int
) -> None:
    market.run(market.transaction("mint yen 1 JPY", "fund"))
    journal = market.journals[partition]
    length = len(journal)
    is_hold = request_ == "hold"
    market.run(market.hold(1, caller=ANN) if is_hold else market.transaction(request_, caller=ANN))
    forged = replace(EVENT_FRAME.decode(journal[length]), callers=(BOB,))
    machine = Machine(partition, market.slots)
    for data in journal[:length]:
        replay(machine, data)
    with pytest.raises(AssertionError, match="forbidden to bob"):
        replay(machine, EVENT_FRAME.encode(forged))


# --- costs ---


def decisions(market: Market, count: int) -> int:
    """Count the messages decided while failing transactions take turns at Amy's one minor unit."""
    market.run(market.transfer("bank amy 1"))
    text = "cat amy 1, amy cat 1, amy nobody 1"
    market.command(*(market.transaction(text, f"t{at}") for at in range(count)))
    before = market.decided_count
    market.deliver_all()
    assert market.is_settled(), "no resend is needed"
    assert market.posted("amy") == [1]
    return market.decided_count - before


def test_transactions_that_wait_for_the_same_funds_cost_no_more_each_when_they_are_many() -> None:
    assert decisions(Market(4), 120) <= 1.1 * 4 * decisions(Market(4), 30)


def test_one_settlement_ends_the_wait_of_any_number_of_debits_in_order(market: Market) -> None:
    market.command(market.transaction("ann nobody 100"))
    waiting = [market.transfer("ann amy 1", f"w{at}") for at in range(100)]
    assert market.command(*waiting) == []
    paid = [each for each in market.deliver_all() if isinstance(each, TransferCompleted)]
    assert [*map(key_of, paid)] == [*map(key_of, waiting)]


@pytest.mark.parametrize("protocol", [None, *COORDINATED])
def test_a_silent_partition_gets_pings_and_then_one_copy_of_each_request(
    market: Market, protocol: Coordination | None
) -> None:
    market.command(
        market.transfer("ann bob 1", protocol=protocol)
        if protocol
        else market.transaction("ann bob 1")
    )
    lost, market.bag = market.bag, []
    for _ in range(50):
        market.tick(1)
    assert {sent.message for sent in market.bag} == {Ping(1)}
    while type(market.bag[0].message) in {Ping, Pong}:
        market.deliver()
    assert market.bag == lost


def test_a_waiting_transaction_is_resent_less_and_less_often_until_it_times_out(
    market: Market,
) -> None:
    market.command(market.transaction("bob dan 100", "stuck"))
    market.command(market.transaction("ann bob 1, bob cat 2"))
    market.lose_all()
    resent = []
    for tick in range(1, 50):
        market.tick(1)
        while market.bag:
            if type(market.bag[0].message) is ReserveShare:
                resent.append(tick)
            market.deliver()
    assert resent == [2, 4, 8, 16, 22], "the first request was lost, so the wait began at tick 2"
