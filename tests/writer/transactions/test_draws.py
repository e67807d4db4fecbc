"""Transactions that draw from several balances, in one partition and in four."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from contracts.coordination import Step
from contracts.limits import AMOUNT_MINOR_MAX as MAX
from contracts.limits import DESTINATION_TRANSFERS_MAX, TRANSACTION_TRANSFERS_MAX
from contracts.messages.commands import (
    AccountStatus,
    Draw,
    Limits,
    Period,
    SpendingLimit,
    Transaction,
)
from contracts.messages.events import (
    Event,
    TransactionCompleted,
    TransactionRejected,
    TransferCompleted,
    TransferDeduplicated,
    TransferForbidden,
)
from contracts.messages.frames import COMMAND_FRAME, CommandFrame
from contracts.rejections import Rejection as R  # noqa: N817  # keeps the tables readable
from infra.broker.port import StoredMessage
from infra.storage.sorted_runs import by_fingerprint
from tests.support.strategies import examples
from tests.writer.snapshots import frozen, restored
from tests.writer.transactions.market import ANN, BOB, Outcome, outcome_of
from tests.writer.transactions.requests import cited, forced, lock
from tests.writer.transactions.shop import FIRST_EVENTS, Shop
from tests.writer.world import changed, shake
from writer.service.queue import queued_frame

UNTOUCHED = [10, 20, 100]


@pytest.fixture(params=[1, 4], ids=["one partition", "four partitions"])
def shop(request: pytest.FixtureRequest) -> Shop:
    return Shop(request.param)


@pytest.mark.parametrize(
    ("text", "sources", "outcome", "left"),
    [
        pytest.param("ann bob 9", "a b", None, [1, 20, 100], id="the first is enough"),
        pytest.param("ann bob 10", "a b", None, [0, 20, 100], id="exactly the first"),
        pytest.param("ann bob 11", "a b", None, [0, 19, 100], id="one more"),
        pytest.param("ann bob 11", "c b a", None, [10, 9, 100], id="in the order of the list"),
        pytest.param("ann bob 31", "a b", None, [0, 0, 99], id="the rest in cash"),
        pytest.param("ann bob 130", "a b", None, [0, 0, 0], id="everything"),
        pytest.param("ann bob 131", "a b", (R.INSUFFICIENT_FUNDS, 0), UNTOUCHED, id="too much"),
        pytest.param("ann bob 5", "c", None, [10, 20, 95], id="only empty sources"),
        pytest.param("ann bob 8, ann cat 8", "a b", None, [0, 14, 100], id="all her debits"),
        pytest.param("ann bob 15, bob ann 6", "a b", None, [1, 20, 100], id="the net debit"),
        pytest.param("ann bob 5, bob ann 5", "a b", None, UNTOUCHED, id="no net debit"),
        pytest.param("ann bob 15, bob dan 1", "a b", None, [0, 15, 100], id="a later seller's fee"),
        pytest.param("ann cat 15, cat dan 1", "a b", None, [0, 15, 100], id="an earlier one's"),
        pytest.param("ann bob 15, b bob 1", "a", None, [0, 19, 95], id="another payer of hers"),
        pytest.param("b bob 25", "ann a", None, [10, 20, 75], id="the root as a source"),
        pytest.param("ann bob 1", "a d", (R.FROM_ACCOUNT_NOT_FOUND, 2), UNTOUCHED, id="missing"),
        pytest.param("ann bob 1", "a jpy", (R.CURRENCY_MISMATCH, 2), UNTOUCHED, id="in yen"),
        pytest.param(
            "ann cat 9, cat dan 1", "d a", (R.FROM_ACCOUNT_NOT_FOUND, 2), UNTOUCHED, id="and a fee"
        ),
        pytest.param("ann nobody 15", "a b", (R.TO_ACCOUNT_NOT_FOUND, 0), UNTOUCHED, id="no payee"),
        pytest.param("d bob 1", "a", (R.FROM_ACCOUNT_NOT_FOUND, 0), UNTOUCHED, id="no first payer"),
        pytest.param(
            f"ann bob {MAX}, ann cat {MAX}", "a b", (R.INSUFFICIENT_FUNDS, 0), UNTOUCHED, id="huge"
        ),
    ],
)
def test_the_sources_pay_in_turn_and_the_first_payer_pays_the_rest(
    shop: Shop, text: str, sources: str, outcome: Outcome, left: list[int]
) -> None:
    assert shop.run(shop.draw(text, sources)) == outcome
    assert shop.posted("a b ann") == left
    shop.check_settled()


def test_a_frozen_or_closed_source_pays_nothing_but_must_have_the_currency(shop: Shop) -> None:
    shop.set_status("a", AccountStatus.FROZEN)
    shop.set_status("c", AccountStatus.CLOSED)
    shop.set_status("jpy", AccountStatus.CLOSED)
    assert shop.run(shop.draw("ann bob 25", "a c b")) is None
    assert shop.posted("a b ann") == [10, 0, 95]
    assert shop.run(shop.draw("ann bob 1", "jpy", "yen")) == (R.CURRENCY_MISMATCH, 1)


def test_a_frozen_first_payer_cannot_spend_its_sources(shop: Shop) -> None:
    shop.set_status("ann", AccountStatus.FROZEN)
    assert shop.run(shop.draw("ann bob 5", "a")) == (R.FROM_ACCOUNT_NOT_OPEN, 0)


def test_holds_limits_overdrafts_and_debts_bound_what_a_source_pays(shop: Shop) -> None:
    shop.run(shop.hold(7, name="a"))
    shop.limit("b", Limits(None, SpendingLimit(12, Period.DAY)))
    shop.limit("c", Limits(), overdraft_minor=4)
    shop.run(shop.draw("ann bob 30", "a b c"))
    assert shop.decision("t") == (None, {"a": 3, "b": 12, "c": 4})
    shop.run(forced(shop, "c bob 1"))
    shop.run(shop.draw("ann bob 30", "a b c", "spent"))
    assert shop.decision("spent") == (None, {})


def test_the_first_payers_limits_apply_only_to_its_own_part(shop: Shop) -> None:
    shop.limit("ann", Limits(100, SpendingLimit(5, Period.DAY)))
    assert shop.run(shop.draw("ann bob 36", "a b", "over")) == (R.SPENDING_LIMIT_EXCEEDED, 0)
    assert shop.run(shop.draw("ann bob 35", "a b")) is None


def test_a_caller_must_own_every_source_and_learns_nothing_about_the_others(shop: Shop) -> None:
    shop.set_status("c", AccountStatus.CLOSED)
    shop.command(shop.transfer("b nobody 20", "doomed"))  # a draw from `b` would wait for this
    for name in ("b", "c", "d", "jpy"):
        (event,) = shop.command(replace(shop.draw("ann bob 5", f"a {name}", name), caller=ANN))
        assert isinstance(event, TransactionRejected)
        assert outcome_of(event) == (R.ACCOUNT_NOT_OWNED, 2)
        assert [each.amount_minor for each in event.transfers] == [5, 5, 5]
        assert event.payer_ids == (shop.ids["ann"],), "no source's key is consumed"
    assert shop.command(replace(shop.draw("ann bob 5", "a"), caller=BOB)) == [TransferForbidden()]
    assert shop.run(replace(shop.draw("ann bob 5", "a"), caller=ANN)) is None


# --- retries ---


@pytest.mark.parametrize("first", ["a b", "c", "", "a d"])
@pytest.mark.parametrize("amount", [15, 500], ids=["paid", "rejected"])
def test_a_retry_replays_whatever_its_list(shop: Shop, first: str, amount: int) -> None:
    text = f"ann cat {amount}, cat dan 1"
    outcome = shop.run(shop.draw(text, first))
    shop.run(shop.transaction("bank a 1000", "another-grant"))
    before = shop.posted("a b ann cat")
    for sources in ("a b", "b", "", "d", "jpy"):
        assert isinstance(shop.last_event(shop.draw(text, sources)), TransferDeduplicated)
        assert shop.run(shop.draw(text, sources)) == outcome
        shop.restart(shop.slots.partition_of(shop.ids["ann"]))
    assert shop.posted("a b ann cat") == before


def test_a_retry_needs_no_right_to_its_sources_but_the_same_transfers(shop: Shop) -> None:
    shop.run(shop.draw("ann bob 15", "a b"))
    assert shop.run(replace(shop.draw("ann bob 15", "b d"), caller=ANN)) is None
    for other in (shop.draw("ann bob 14", "a b"), shop.draw("ann bob 15, a ann 10, b ann 5", "")):
        assert shop.run(other) == (R.IDEMPOTENCY_CONFLICT, 0)


def test_the_id_is_consumed_for_the_sources_that_pay_even_on_disk(shop: Shop) -> None:
    shop.run(shop.transfer("b bob 1", "used"))
    shop.run(shop.transfer("b bob 1", "unneeded"))
    home = shop.slots.partition_of(shop.ids["ann"])
    outcomes = shop.machines[home].rules.outcomes
    shop.stored[home] |= by_fingerprint(outcomes.begin_flush())
    outcomes.finish_flush()
    assert shop.run(shop.draw("ann bob 15", "c a b", "used")) == (R.IDEMPOTENCY_CONFLICT, 3)
    assert shop.run(shop.draw("ann bob 5", "a b", "unneeded")) is None
    assert shop.run(shop.transfer("a bob 1", "unneeded")) is R.IDEMPOTENCY_CONFLICT


def test_a_refund_returns_each_share_to_its_source(shop: Shop) -> None:
    shop.limit("a", Limits(10))
    shop.limit("ann", Limits(100, SpendingLimit(5, Period.DAY)))
    shop.run(shop.draw("ann bob 35", "a b"))
    recorded = shop.transaction("ann bob 35, a ann 10, b ann 20")
    excess = shop.transaction("bob ann 35, ann a 11, ann b 19", "excess")
    assert shop.run(cited(excess, recorded)) == (R.REFUND_EXCEEDED, 1)
    assert (
        shop.run(cited(shop.transaction("bob ann 35, ann a 10, ann b 20", "r"), recorded)) is None
    )
    assert shop.posted("a b ann") == UNTOUCHED


def test_sources_stay_with_their_payer_in_a_split() -> None:
    shop = Shop(1)
    shop.run(shop.draw("ann cat 6", "a b", "before"))
    shop.split(4)
    assert isinstance(shop.last_event(shop.draw("ann cat 6", "b", "before")), TransferDeduplicated)
    assert shop.run(shop.draw("ann cat 6, cat dan 1", "a b")) is None
    assert shop.posted("a b ann") == [0, 18, 100]


# --- waiting ---


@pytest.mark.parametrize(
    ("payee", "paid"), [("nobody", {"a": 10, "b": 5}), ("dan", {"a": 2, "b": 13})]
)
def test_a_draw_waits_for_a_sources_money_before_it_takes_from_a_later_one(
    payee: str, paid: dict[str, int]
) -> None:
    shop = Shop(4)
    shop.command(shop.transfer(f"a {payee} 8", "unsettled"))
    assert shop.command(shop.draw("ann amy 15", "a b")) == []
    shop.deliver_all()
    assert shop.decision("t") == (None, paid)


@pytest.mark.parametrize(("amount", "paid"), [(10, {"a": 10}), (12, {"a": 10, "b": 2})])
def test_a_draw_does_not_wait_for_money_that_it_does_not_need(
    amount: int, paid: dict[str, int]
) -> None:
    shop = Shop(4)
    shop.command(shop.transfer("b nobody 18", "unsettled"))
    assert shop.command(shop.draw(f"ann amy {amount}", "a b")) != []
    assert shop.decision("t") == (None, paid)


def test_a_draw_waits_for_a_locked_source() -> None:
    shop = Shop(4)
    lock(shop, "a bob 4", Step.PREPARE_DEBIT)
    assert shop.command(shop.draw("ann amy 15", "a b")) == []
    shop.settle()
    assert shop.decision("t") == (None, {"a": 6, "b": 9})


def test_sources_are_reserved_before_a_seller_in_an_earlier_partition() -> None:
    shop = Shop(4)
    shop.command(shop.draw("ann cat 15, cat dan 1", "a b"))
    assert (shop.held("a"), shop.held("b")) == (10, 5)
    shop.machines[1] = restored(list(frozen(shop, 1)), 1, shop.slots)
    shop.lose_all()
    assert shop.command(shop.transfer("a amy 1", "rival")) == []
    shop.settle()
    assert shop.posted("a b ann cat amy") == [0, 15, 100, 114, 0]


def overtake(shop: Shop, name: str, amount: int, draw: Transaction) -> None:
    """Let a draw wait for an account's money, which a second doomed payment then takes again."""
    shop.command(shop.transfer(f"{name} nobody {amount - 1}", "first"))
    assert shop.command(draw) == []
    shop.deliver_to("nobody")
    acknowledgements = [*shop.bag]
    shop.lose_all()
    shop.command(shop.transfer(f"{name} nobody 1", "second"))
    second = [*shop.bag]
    for each in acknowledgements:
        shop.step(each.partition, each.message)
    shop.bag = second
    assert shop.partitions()[1].layer.reservations.shortfalls.overtaken


def has_completed(events: list[Event]) -> bool:
    return any(isinstance(each, TransferCompleted | TransactionCompleted) for each in events)


def test_later_debits_of_a_source_cannot_starve_a_draw_even_if_its_need_changes() -> None:
    shop = Shop(4)
    draw = shop.draw("ann amy 50", "a b")
    overtake(shop, "b", 20, draw)
    shop.command(shop.transfer("ann a 1", "top-up"), draw)
    assert shop.command(shop.transfer("b amy 1", "later")) == []
    shop.deliver_all()
    assert shop.decision("t") == (None, {"a": 11, "b": 20})


def test_later_debits_of_the_first_payer_cannot_starve_a_draw() -> None:
    shop = Shop(4)
    draw = shop.draw("ann amy 110", "a")
    overtake(shop, "ann", 100, draw)
    assert shop.command(draw, shop.transfer("ann amy 1", "later")) == []
    shop.deliver_all()
    assert shop.decision("t") == (None, {"a": 10})


def test_a_draw_stops_waiting_for_a_source_once_that_has_enough() -> None:
    shop = Shop(4)
    draw = shop.draw("ann amy 50", "a b")
    overtake(shop, "b", 20, draw)
    shop.command(shop.transfer("ann a 25", "top-up"), draw)
    assert shop.decision("t") == (None, {"a": 35, "b": 15})


@pytest.mark.parametrize("awaited", ["a", "ann"])
def test_a_draw_that_now_waits_for_another_account_gives_up_its_place(awaited: str) -> None:
    shop = Shop(4)
    draw = shop.draw("ann amy 110", "a b")
    overtake(shop, "b", 20, draw)
    if awaited == "ann":  # the draw gets that far only if it can skip `b`
        shop.command(changed(shop, shop.ids["b"], AccountStatus.FROZEN, 0))
    shop.command(shop.transfer(f"{awaited} nobody 5", "doomed"))
    assert shop.command(draw) == []
    assert shop.partitions()[1].layer.reservations.shortfalls.overtaken == []


@pytest.mark.parametrize(("text", "sources"), [("ann cat 9", "d a"), ("ann cat 131", "a b")])
def test_a_draw_that_fails_never_begins_even_with_a_payer_elsewhere(
    text: str, sources: str
) -> None:
    shop = Shop(4)
    (event,) = shop.command(shop.draw(f"{text}, cat dan 1", sources))
    assert isinstance(event, TransactionRejected)


@pytest.mark.parametrize("retry", ["a b", "a", ""])
def test_no_debit_queues_behind_a_draw_that_no_longer_needs_the_source(retry: str) -> None:
    shop = Shop(4)
    overtake(shop, "b", 20, shop.draw("ann amy 50", "a b"))
    shop.command(shop.transfer("ann a 40", "top-up"))
    assert has_completed(shop.command(shop.draw("ann amy 50", retry)))
    shop.command(shop.draw("ann amy 50", "a b"))  # the first copy is resent
    assert has_completed(shop.command(shop.transfer("b amy 1", "later")))


def test_a_draw_does_not_queue_behind_its_own_earlier_remainder() -> None:
    shop = Shop(4)
    draw = shop.draw("ann amy 110", "a c")
    overtake(shop, "ann", 100, draw)
    shop.command(shop.transfer("b c 5", "grant"))
    assert has_completed(shop.command(draw))


def test_a_stranger_cannot_take_a_draws_place_in_a_sources_queue() -> None:
    shop = Shop(4)
    overtake(shop, "b", 20, shop.draw("ann amy 50", "a b"))
    shop.command(replace(shop.draw("ann amy 50", "a b"), caller=BOB))
    assert shop.command(shop.transfer("b amy 1", "later")) == []


# --- size ---


@pytest.mark.slow
def test_a_long_transaction_takes_more_of_its_callers_quota() -> None:
    shop = Shop(4)
    longest = shop.transaction(", ".join(["bank bob 1"] * TRANSACTION_TRANSFERS_MAX))
    room = DESTINATION_TRANSFERS_MAX // 4
    for number in range(room + 2):
        shop.command(replace(longest, transaction_id=f"t{number}"))
    assert shop.partitions()[3].unfinished_count == room


def test_a_writer_drops_sources_that_no_proxy_would_send() -> None:
    shop = Shop(1)
    valid = shop.draw("ann bob 5, bob cat 5", "a b")
    wordy = replace(valid.transfers[0], memo="😀" * 140)
    for command in (
        valid,
        replace(valid, hold_id="h"),
        replace(valid, terms=Draw(())),
        replace(valid, terms=Draw((f"{shop.ids['a']}\0",))),
        replace(valid, transfers=(wordy,) * 18),
        shop.draw("ann bob 5", "a a"),
        shop.draw("ann bob 5", "amy"),
        shop.draw("ann a 5", "a"),
        shop.draw("ann bob 5, bob cat 6", "a"),
        shop.draw(", ".join(["ann bob 1"] * (TRANSACTION_TRANSFERS_MAX - 1)), "a b"),
    ):
        data = COMMAND_FRAME.encode(CommandFrame("proxy", 1, [command]))
        queued = queued_frame(0, StoredMessage(sequence=1, subject="", data=data, at_ns=0))
        assert (queued is not None) == (command is valid)


# --- against a model ---


def modelled(funds: dict[str, int], draw: Transaction) -> dict[str, int] | None:
    """Take a draw's price out of `funds`, and return what its sources pay; None if it is short."""
    due = draw.transfers[0].amount_minor
    paid = {}
    for name in (each.split("@")[1] for each in draw.source_ids):
        paid[name] = min(funds[name], due)
        due -= paid[name]
    if due > funds["ann"]:
        return None
    for name, amount in (*paid.items(), ("ann", due)):
        funds[name] -= amount
    return {name: amount for name, amount in paid.items() if amount}


@examples(40)
@given(st.sampled_from([1, 4]), st.randoms(use_true_random=True))
def test_racing_draws_pay_as_if_made_in_turn_despite_failures_retries_and_crashes(
    partition_count: int, rng: Random
) -> None:
    shop = Shop(partition_count)
    held = rng.choice((1, 6))
    allowance = rng.choice((7, 50))
    shop.run(shop.hold(held, name="a"))
    shop.limit("b", Limits(None, SpendingLimit(allowance, Period.MONTH)))
    funds = {"a": 10 - held, "b": min(20, allowance), "c": 0, "ann": 100}

    def with_list(text: str, name: str) -> Transaction:
        return shop.draw(text, " ".join(rng.sample("abc", rng.randint(1, 3))), name)

    texts, copies = {}, []
    for number in range(rng.randint(2, 8)):
        name = f"t{number}"
        payee = rng.choice(("bob", "cat", "amy", "nobody"))
        fee = rng.choice(("", f", {payee} dan 1"))
        texts[name] = f"ann {payee} {rng.choice((2, 9, 25, 70))}{fee}"
        copies += [with_list(texts[name], name) for _ in range(rng.choice((1, 2)))]
        payer = rng.choice(("a", "b", "ann"))
        shop.command(shop.transfer(f"{payer} nobody {rng.choice((1, 4, 20))}", f"doomed{number}"))
        shop.command(rng.choice(copies))
        shake(shop, rng, rng.randrange(6))
    for copy in copies:  # a crash may have lost a copy that waited
        shop.run(copy)
    if partition_count == 1:
        shop.split(4)

    # Payments that fail leave no trace, so the others must be explained without them.
    events = shop.events(shop.slots.partition_of(shop.ids["ann"]))
    in_order = [
        each.transaction_id
        for each in events
        if isinstance(each, FIRST_EVENTS) and each.transaction_id in texts
    ]
    assert sorted(in_order) == sorted(texts)
    for name in in_order:
        outcome, paid = shop.decision(name)
        lists = [each for each in copies if each.transaction_id == name]
        if outcome is None:
            chosen = next(each for each in lists if modelled(dict(funds), each) == paid)
            modelled(funds, chosen)
        elif "nobody" not in texts[name]:
            assert any(modelled(dict(funds), each) is None for each in lists), name
    spent = min(20, allowance) - funds["b"]
    assert shop.posted("a b ann") == [funds["a"] + held, 20 - spent, funds["ann"]]
    for name, text in texts.items():
        assert isinstance(shop.last_event(shop.draw(text, "", name)), TransferDeduplicated)
