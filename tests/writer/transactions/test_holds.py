"""What holds do, in one partition and across four."""

from collections.abc import Callable

import pytest
from msgspec.structs import replace

from contracts.coordination import Coordination
from contracts.limits import ACCOUNT_HOLDS_MAX, DUE_EVENTS_MAX
from contracts.limits import AMOUNT_MINOR_MAX as MAX
from contracts.messages.commands import AccountStatus, Command, OpenAccount
from contracts.messages.events import (
    Capture,
    HoldDeduplicated,
    HoldExpired,
    HoldPlaced,
    HoldVoided,
    HoldVoidRejected,
    TransferDeferred,
    TransferForbidden,
)
from contracts.messages.frames import CommandFrame
from contracts.rejections import Rejection as R  # noqa: N817  # keeps the tables readable
from tests.writer.transactions.market import ANN, BOB, Market, Outcome, outcome_of
from tests.writer.world import changed
from writer.core.accounts.ownership import OwnerLimits
from writer.core.machine import QueuedFrame

LATER_MS = 60_000


@pytest.fixture(params=[1, 4], ids=["one partition", "four partitions"])
def market(request: pytest.FixtureRequest) -> Market:
    return Market(request.param)


def home(market: Market) -> int:
    return market.slots.partition_of(market.ids["ann"])


# --- placing ---


def test_held_funds_stay_posted_but_cannot_be_spent(market: Market) -> None:
    assert market.run(market.hold(70)) is None
    assert market.columns(market.ids["ann"]) == (100, 70, 0)
    for rejected in (
        market.transfer("ann amy 31", "local"),
        market.transfer("ann bob 31", "remote"),
        market.transaction("ann bob 31, ann cat 1"),
        market.hold(31, "second"),
    ):
        assert market.run(rejected) in {R.INSUFFICIENT_FUNDS, (R.INSUFFICIENT_FUNDS, 0)}
    assert market.run(market.transfer("ann bob 30", "rest")) is None


def test_a_batch_cannot_spend_held_funds(market: Market) -> None:
    market.run(market.hold(70))
    events = market.transfer_batch(*(market.transfer("ann amy 20", name) for name in "ab"))
    assert [*map(outcome_of, events)] == [None, R.INSUFFICIENT_FUNDS]


@pytest.mark.parametrize(
    ("name", "amount", "expires_at_ms", "reason"),
    [
        ("ann", 101, 0, R.INSUFFICIENT_FUNDS),
        ("ann", 1, 1_000, R.EXPIRY_IN_PAST),
    ],
)
def test_a_rejected_hold_consumes_its_id(
    market: Market, name: str, amount: int, expires_at_ms: int, reason: R
) -> None:
    command = market.hold(amount, expires_at_ms=expires_at_ms, name=name)
    assert market.run(command) is reason
    market.run(market.transfer("bank ann 500"))
    event = market.last_event(command)
    assert isinstance(event, HoldDeduplicated)
    assert event.reason is reason
    assert market.run(market.hold(2, name=name)) is R.IDEMPOTENCY_CONFLICT
    assert market.run(market.void(name=name)) is R.HOLD_NOT_FOUND


def test_a_hold_on_a_missing_account_or_in_another_currency_leaves_its_id_free(
    market: Market,
) -> None:
    command = replace(market.hold(1, name="nobody"), currency="USD")
    assert market.run(command) is R.ACCOUNT_NOT_OWNED
    market.command(OpenAccount(command.account_id, "USD", 1))
    assert market.run(replace(command, currency="EUR")) is R.CURRENCY_MISMATCH
    assert isinstance(market.last_event(command), HoldPlaced)
    assert market.run(replace(command, currency="EUR")) is R.CURRENCY_MISMATCH, "not a duplicate"


def test_the_sum_of_holds_fits_in_64_bits(market: Market) -> None:
    market.run(market.transaction(f"mint yen {MAX} JPY"))
    market.run(changed(market, market.ids["yen"], AccountStatus.OPEN, MAX))
    assert market.run(market.hold(MAX, name="yen")) is None
    assert market.run(market.hold(1, "more", name="yen")) is R.BALANCE_LIMIT_EXCEEDED


def test_an_account_has_a_limited_number_of_open_holds() -> None:
    market = Market(1)
    holds = [market.hold(1, f"h{number}", name="bank") for number in range(ACCOUNT_HOLDS_MAX)]
    for at in range(0, len(holds), 500):
        market.command(*holds[at : at + 500])
    events = market.command(
        market.hold(1, "over", name="bank"),
        market.void("h0", name="bank"),
        market.hold(1, "fits", name="bank"),
    )
    assert [*map(outcome_of, events)] == [R.TOO_MANY_HOLDS, None, None]


def test_an_owner_has_a_quota_of_a_partitions_holds() -> None:
    market = Market(1, owner_limits=OwnerLimits(holds_quota_when_alone=20))
    market.run(market.transfer("bank amy 100"))

    def placed(name: str) -> int:
        events = market.command(*(market.hold(1, f"h{at}", name=name) for at in range(25)))
        assert outcome_of(events[-1]) is R.TOO_MANY_HOLDS
        return market.held(name)

    assert placed("ann") == 20
    market.restart(0)
    assert [*map(placed, ("amy", "bob", "cat", "dan", "bank"))] == [0, 6, 2, 1, 0]
    assert market.run(market.void("h0")) is None
    assert market.run(market.hold(1, "fits", name="bank")) is None


def test_hold_ids_belong_to_one_account_and_are_not_transaction_ids(market: Market) -> None:
    assert market.run(market.transfer("ann bob 1", "x")) is None
    assert market.run(market.hold(10, "x")) is None
    assert market.run(market.hold(10, "x", name="bob")) is None
    assert market.run(market.hold(10, "y")) is None
    assert market.run(market.transaction("ann bob 1", "y", "y")) is None
    assert market.run(market.transaction("cat bob 1", "z", "x")) == (R.HOLD_NOT_FOUND, 0)


# --- capturing ---


@pytest.mark.parametrize(
    ("transfers", "captured", "balances"),
    [
        pytest.param("ann bob 70", 70, [30, 170, 100], id="all"),
        pytest.param("ann bob 20", 20, [80, 120, 100], id="a part"),
        pytest.param("ann bob 67, ann cat 3", 70, [30, 167, 103], id="with a fee"),
        pytest.param("ann bob 90, cat ann 20", 70, [30, 190, 80], id="the net debit"),
        pytest.param("ann bob 5, cat ann 20", 0, [115, 105, 80], id="nothing"),
    ],
)
def test_a_capture_spends_from_the_hold_and_releases_the_rest(
    market: Market, transfers: str, captured: int, balances: list[int]
) -> None:
    market.run(market.hold(70))
    market.run(market.hold(30, "the-other-funds"))
    assert market.run(market.transaction(transfers, hold_id="h")) is None
    assert (market.posted("ann bob cat"), market.held()) == (balances, 30)
    captures = [getattr(event, "capture", None) for event in market.events(home(market))]
    assert [*filter(None, captures)] == [Capture("h", 70, captured)]


@pytest.mark.parametrize(
    ("transfers", "outcome"),
    [
        ("ann bob 71", (R.HOLD_EXCEEDED, 0)),
        ("ann bob 70, ann cat 1", (R.HOLD_EXCEEDED, 1)),
        ("ann nobody 70", (R.TO_ACCOUNT_NOT_FOUND, 0)),
        ("ann yen 70", (R.CURRENCY_MISMATCH, 0)),
        ("ann bob 70, dan cat 101", (R.INSUFFICIENT_FUNDS, 1)),
        ("ann bob 70, cat dan 101", (R.INSUFFICIENT_FUNDS, 1)),
    ],
)
def test_a_rejected_capture_leaves_the_hold_open(
    market: Market, transfers: str, outcome: Outcome
) -> None:
    market.run(market.hold(70))
    assert market.run(market.transaction(transfers, hold_id="h")) == outcome
    assert market.columns(market.ids["ann"]) == (100, 70, 0)
    assert market.run(market.transaction("ann bob 70", "t2", "h")) is None


def test_a_retried_capture_is_a_duplicate_only_with_the_same_hold(market: Market) -> None:
    market.run(market.hold(70))
    market.run(market.hold(30, "other"))
    for hold_id, outcome in [("h", None), ("h", None), ("other", (R.IDEMPOTENCY_CONFLICT, 0))]:
        assert market.run(market.transaction("ann bob 20", hold_id=hold_id)) == outcome
    assert market.columns(market.ids["ann"]) == (80, 30, 0)


# --- exactly one end ---


@pytest.mark.parametrize("winner", [R.HOLD_CAPTURED, R.HOLD_VOIDED, R.HOLD_EXPIRED])
def test_a_hold_ends_once_and_is_never_placed_again(market: Market, winner: R) -> None:
    placement = market.hold(70, expires_at_ms=LATER_MS)
    market.run(placement)
    if winner is R.HOLD_CAPTURED:
        market.run(market.transaction("ann bob 10", "first", "h"))
    elif winner is R.HOLD_VOIDED:
        market.run(market.void())
    market.pass_time(LATER_MS)
    market.restart(home(market))
    assert market.run(market.transaction("ann bob 10", "late", "h")) == (winner, 0)
    assert market.run(market.void()) is (None if winner is R.HOLD_VOIDED else winner)
    duplicate = market.last_event(placement)
    assert isinstance(duplicate, HoldDeduplicated)
    assert isinstance(market.events(home(market))[duplicate.first_sequence - 1], HoldPlaced)
    assert duplicate.reason is None
    assert market.run(market.hold(70)) is R.IDEMPOTENCY_CONFLICT
    assert market.posted("ann") == [90 if winner is R.HOLD_CAPTURED else 100]
    market.check_settled()


def test_a_hold_expires_at_its_time_on_an_idle_wallet_and_after_failover(market: Market) -> None:
    market.run(market.hold(70, expires_at_ms=LATER_MS))
    market.run(market.hold(5, "open-ended"))
    market.restart(home(market))
    machine = market.machines[home(market)]
    assert market.pass_time(LATER_MS - market.now_ms - 1) == []
    needed_ticks = machine.needs_ticks
    assert market.pass_time(1) == [HoldExpired(market.ids["ann"], "h", 70, "USD")]
    assert (market.held(), needed_ticks, machine.needs_ticks) == (5, True, False)


def test_an_expired_hold_cannot_be_captured_while_expiries_are_backed_up(market: Market) -> None:
    many = [market.hold(1, f"h{number}", LATER_MS - 1) for number in range(DUE_EVENTS_MAX)]
    market.run(market.transfer("bank ann 1000"))
    market.command(*many)
    market.run(market.hold(70, expires_at_ms=LATER_MS))
    market.now_ms = LATER_MS
    assert market.run(market.transaction("ann bob 70", "late", "h")) == (R.HOLD_EXPIRED, 0)


NEED_THE_FUNDS: dict[str, Callable[[Market], Command]] = {
    "transfer": lambda market: market.transfer("ann amy 100", "spend"),
    "saga": lambda market: market.transfer("ann bob 100", "spend"),
    "tcc": lambda market: market.transfer("ann bob 100", "spend", Coordination.TCC),
    "transaction": lambda market: market.transaction("ann bob 99, ann cat 1", "spend"),
    "hold": lambda market: market.hold(100, "spend"),
}


def back_up_expiries(market: Market, name: str = "ann") -> None:
    """Let an account's hold of 70 become overdue behind two commit groups of other expiries."""
    for prefix in "ab":
        ids = (f"{prefix}{number}" for number in range(DUE_EVENTS_MAX))
        market.command(*(market.hold(1, each, LATER_MS - 1, name="yen") for each in ids))
    market.command(market.hold(70, expires_at_ms=LATER_MS, name=name))
    market.now_ms = LATER_MS


@pytest.mark.parametrize("kind", NEED_THE_FUNDS)
def test_a_backlog_of_expiries_never_causes_a_rejection(market: Market, kind: str) -> None:
    market.run(market.transaction("mint yen 2000 JPY"))
    back_up_expiries(market)
    assert market.run(NEED_THE_FUNDS[kind](market)) is None
    assert market.posted("ann")[0] - market.held() == 0


def test_a_batch_and_an_account_change_wait_for_overdue_holds_too(market: Market) -> None:
    market.run(market.transaction("mint yen 2000 JPY"))
    market.run(changed(market, market.ids["amy"], AccountStatus.OPEN, 70))
    market.run(market.hold(1, expires_at_ms=2 * LATER_MS))
    back_up_expiries(market, "amy")
    assert market.transfer_batch(market.transfer("amy ann 1")) == [TransferDeferred()]
    events = market.command(market.transfer("ann amy 101", "short"))
    assert outcome_of(events[-1]) is R.INSUFFICIENT_FUNDS, "Ann's own hold is not overdue"
    assert market.run(changed(market, market.ids["amy"], AccountStatus.CLOSED, 0)) is None


@pytest.mark.parametrize("kind", NEED_THE_FUNDS)
def test_an_overdue_hold_whose_capture_fails_never_causes_a_rejection(kind: str) -> None:
    market = Market(4)
    market.run(market.hold(70, expires_at_ms=3_000))
    market.command(market.transaction("ann nobody 10", hold_id="h"))
    market.now_ms = 3_000
    market.run(NEED_THE_FUNDS[kind](market))
    assert market.posted("ann")[0] - market.held() == 0


@pytest.mark.parametrize("payee", ["bob", "nobody"])
@pytest.mark.parametrize("rival", ["void", "expiry", "capture"])
def test_an_undecided_capture_makes_the_others_wait_for_its_decision(
    payee: str, rival: str
) -> None:
    market = Market(4)
    market.run(market.hold(70, expires_at_ms=3_000 if rival == "expiry" else 0))
    market.command(market.transaction(f"ann {payee} 10", hold_id="h"))
    market.restart(home(market))
    assert market.pass_time(5_000) == []
    if rival != "expiry":
        command = market.void() if rival == "void" else market.transaction("ann amy 1", "t2", "h")
        assert market.command(command) == []
    assert market.held() == 70
    events = market.deliver_all()
    market.check_settled()
    reasons = {getattr(event, "reason", None) for event in events}
    assert (R.HOLD_CAPTURED in reasons) == (payee == "bob" and rival != "expiry")
    assert market.posted("ann") == [90 if payee == "bob" else 100 - (rival == "capture")]


def test_a_late_copy_of_a_rejected_void_cannot_void_a_newer_hold(market: Market) -> None:
    void = QueuedFrame(0, CommandFrame("slow-proxy", 1, [market.void()]))
    rejected = HoldVoidRejected(market.ids["ann"], "h", R.HOLD_NOT_FOUND)
    assert market.decide(home(market), void) == [rejected]
    market.run(market.hold(70))
    market.restart(home(market))
    assert market.decide(home(market), void) == []


# --- account changes and owners ---


def test_a_frozen_accounts_hold_can_be_voided_but_not_captured(market: Market) -> None:
    market.run(market.hold(70))
    market.change("ann", AccountStatus.FROZEN)
    assert market.run(market.hold(1, "new")) is R.FROM_ACCOUNT_NOT_OPEN
    assert market.run(market.transaction("ann bob 1", hold_id="h")) == (R.FROM_ACCOUNT_NOT_OPEN, 0)
    assert isinstance(market.last_event(market.void()), HoldVoided)


def test_an_account_keeps_the_overdraft_that_its_holds_rely_on(market: Market) -> None:
    amy = market.ids["amy"]
    market.run(changed(market, amy, AccountStatus.OPEN, 50))
    market.run(market.hold(50, name="amy"))
    assert market.run(changed(market, amy, AccountStatus.OPEN, 49)) is R.ACCOUNT_IN_USE
    assert market.run(changed(market, amy, AccountStatus.CLOSED, 50)) is R.ACCOUNT_IN_USE


def test_only_the_owner_places_and_voids_and_a_former_owner_can_retry(market: Market) -> None:
    assert market.last_event(market.hold(70, caller=BOB)) == TransferForbidden()
    for command in (market.hold(70, caller=ANN), market.hold(1, "v", caller=ANN)):
        assert market.run(command) is None
    market.run(market.void("v", ANN))
    for forbidden in (market.hold(70, caller=BOB), market.void("h", BOB), market.void("v", BOB)):
        assert market.last_event(forbidden) == TransferForbidden()
    market.change("ann", AccountStatus.OPEN, owner="bob")
    market.run(market.hold(1, "bobs", caller=BOB))
    for retry in (market.hold(70, caller=ANN), market.void("v", ANN)):
        assert isinstance(market.last_event(retry), HoldDeduplicated)
    for forbidden in (market.void("h", ANN), market.hold(1, "bobs", caller=ANN)):
        assert market.last_event(forbidden) == TransferForbidden()


def test_a_former_owner_cannot_retry_the_hold_of_an_earlier_owner(market: Market) -> None:
    market.run(market.hold(70, caller=ANN))
    market.run(market.void("h", ANN))
    market.change("ann", AccountStatus.OPEN, owner="bob")
    market.change("ann", AccountStatus.OPEN, owner="cat")
    assert market.last_event(market.hold(70, caller=BOB)) == TransferForbidden()
    assert market.last_event(market.void("h", BOB)) == TransferForbidden()
    assert isinstance(market.last_event(market.hold(70, caller=ANN)), HoldDeduplicated)
