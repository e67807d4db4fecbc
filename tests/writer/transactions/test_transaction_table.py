"""What transactions do, in one partition and across four."""

import pytest

from contracts.limits import AMOUNT_MINOR_MAX as MAX
from contracts.messages.commands import AccountStatus
from contracts.messages.events import TransferDeduplicated, TransferForbidden
from contracts.rejections import Rejection as R  # noqa: N817  # keeps the tables readable
from tests.writer.transactions.market import ANN, BOB, Market, Outcome

EVERYONE = "ann bob cat dan amy yen"
UNCHANGED = [100, 100, 100, 100, 0, 0]


@pytest.fixture(params=[1, 4], ids=["one partition", "four partitions"])
def market(request: pytest.FixtureRequest) -> Market:
    return Market(request.param)


@pytest.mark.parametrize(
    ("transfers", "balances"),
    [
        pytest.param("ann bob 90, ann cat 10", [0, 190, 110, 100, 0, 0], id="purchase and fee"),
        pytest.param("ann bank 10, mint yen 1400 JPY", [90, 100, 100, 100, 0, 1400], id="exchange"),
        pytest.param("ann amy 50, amy bob 50", [50, 150, 100, 100, 0, 0], id="pass through"),
        pytest.param("amy bob 50, dan amy 50", [100, 150, 100, 50, 0, 0], id="funded later"),
        pytest.param("ann bob 500, bob cat 500, cat ann 500", UNCHANGED, id="a cycle nets to zero"),
        pytest.param("dan cat 1, bob cat 2, ann cat 3", [97, 98, 106, 99, 0, 0], id="three payers"),
        pytest.param(", ".join(["ann bob 6"] * 16), [4, 196, 100, 100, 0, 0], id="sixteen"),
    ],
)
def test_all_transfers_are_made_if_each_net_debit_is_covered(
    market: Market, transfers: str, balances: list[int]
) -> None:
    assert market.run(market.transaction(transfers)) is None
    assert market.posted(EVERYONE) == balances
    market.check_settled()


@pytest.mark.parametrize(
    ("transfers", "outcome"),
    [
        ("ann bob 101, ann cat 1", (R.INSUFFICIENT_FUNDS, 0)),
        ("ann bob 100, ann cat 1, ann dan 1", (R.INSUFFICIENT_FUNDS, 1)),
        ("ann bob 150, cat ann 50, ann dan 1", (R.INSUFFICIENT_FUNDS, 2)),
        ("ann bob 1, dan cat 101", (R.INSUFFICIENT_FUNDS, 1)),
        ("dan bob 1, cat ann 101", (R.INSUFFICIENT_FUNDS, 1)),
        ("amy bank 50, mint yen 70000 JPY", (R.INSUFFICIENT_FUNDS, 0)),
        (f"bank ann {MAX}, bank bob {MAX}, bank cat {MAX}", (R.INSUFFICIENT_FUNDS, 0)),
        ("ann bob 1, cat cat 1", (R.SAME_ACCOUNT, 1)),
        ("nobody bob 1, ann bob 1", (R.FROM_ACCOUNT_NOT_FOUND, 0)),
        ("ann bob 1, nobody cat 1, ann dan 1", (R.FROM_ACCOUNT_NOT_FOUND, 1)),
        ("ann cat 1, ann dan 1, ann nobody 1", (R.TO_ACCOUNT_NOT_FOUND, 2)),
        ("ann bob 1, ann yen 1", (R.CURRENCY_MISMATCH, 1)),
        ("ann bob 1, ann yen 1 JPY", (R.CURRENCY_MISMATCH, 1)),
        ("amy bob 50, mint amy 50 JPY", (R.CURRENCY_MISMATCH, 1)),
        (f"mint yen {MAX} JPY, mint yen 1 JPY, yen mint 1 JPY", (R.BALANCE_LIMIT_EXCEEDED, 1)),
        (f"ann bob {MAX}, bob ann {MAX}", (R.BALANCE_LIMIT_EXCEEDED, 0)),
    ],
)
def test_one_failing_transfer_rejects_all_and_is_named(
    market: Market, transfers: str, outcome: Outcome
) -> None:
    assert market.run(market.transaction(transfers)) == outcome
    assert market.posted(EVERYONE) == UNCHANGED
    market.check_settled()


def test_a_frozen_account_cannot_pay_even_if_it_nets_to_zero(market: Market) -> None:
    market.change("amy", AccountStatus.FROZEN)
    assert market.run(market.transaction("bob amy 5, amy cat 5")) == (R.FROM_ACCOUNT_NOT_OPEN, 1)
    assert market.run(market.transaction("bob amy 5, bob cat 5", "t2")) is None


def test_a_closed_account_cannot_receive(market: Market) -> None:
    market.change("amy", AccountStatus.CLOSED)
    assert market.run(market.transaction("bob cat 5, bob amy 5")) == (R.TO_ACCOUNT_CLOSED, 1)


def test_a_caller_without_the_funds_learns_nothing_about_a_payees_balance(market: Market) -> None:
    probe = market.transaction(f"cat bob 1, dan cat {MAX - 50}")
    assert market.run(probe) == (R.INSUFFICIENT_FUNDS, 1)


# --- idempotency ---


@pytest.mark.parametrize("transfers", ["ann bob 10, dan cat 10", "ann bob 10, dan cat 101"])
def test_a_retry_gets_the_first_outcome_although_the_funds_changed(
    market: Market, transfers: str
) -> None:
    command = market.transaction(transfers)
    first = market.run(command)
    market.run(market.transfer("bank dan 500", "more"))
    balances = market.posted(EVERYONE)
    assert isinstance(market.last_event(command), TransferDeduplicated)
    assert market.run(command) == first
    assert market.posted(EVERYONE) == balances


@pytest.mark.parametrize(
    "first",
    [
        "ann bob 10, dan cat 10, cat bob 1",
        "ann bob 101, dan cat 10, cat bob 1",
        "ann bob 10, dan cat 101, cat bob 1",
        "ann bob 10, dan cat 10, cat bob 999",
        "cat bob 999, ann bob 10, dan cat 10",
        "ann nobody 10, dan cat 10, cat bob 1",
    ],
)
def test_the_id_is_consumed_for_every_payer_whatever_the_outcome(
    market: Market, first: str
) -> None:
    market.run(market.transaction(first))
    for payer in ("ann", "dan", "cat"):
        assert market.run(market.transfer(f"{payer} bob 10")) is R.IDEMPOTENCY_CONFLICT
        assert market.run(market.transaction(f"{payer} bob 1, bob amy 1")) == (
            R.IDEMPOTENCY_CONFLICT,
            0,
        )
    assert market.run(market.transfer("bob ann 1")) is None, "a payee's key stays free"


@pytest.mark.parametrize(
    "retry",
    ["dan cat 10, ann bob 10", "ann bob 10, dan cat 11", "ann bob 10", "bob amy 1, dan cat 10"],
)
def test_a_retry_with_other_or_reordered_transfers_pays_nothing(market: Market, retry: str) -> None:
    market.run(market.transaction("ann bob 10, dan cat 10"))
    outcome = market.run(market.transaction(retry))
    assert outcome == (R.IDEMPOTENCY_CONFLICT, int(retry.startswith("bob")))
    assert market.posted(EVERYONE) == [90, 110, 110, 90, 0, 0]


def test_an_id_that_a_transfer_used_rejects_a_transaction(market: Market) -> None:
    market.run(market.transfer("dan cat 10"))
    assert market.run(market.transaction("dan cat 10")) == (R.IDEMPOTENCY_CONFLICT, 0)
    assert market.run(market.transaction("ann bob 1, dan cat 10")) == (R.IDEMPOTENCY_CONFLICT, 1)
    assert isinstance(market.last_event(market.transfer("dan cat 10")), TransferDeduplicated)


# --- authorisation ---


def test_a_caller_may_pay_from_all_its_accounts(market: Market) -> None:
    assert market.run(market.transaction("ann amy 5, amy bob 5", caller=ANN)) is None


def test_a_forbidden_first_payer_consumes_no_key(market: Market) -> None:
    event = market.last_event(market.transaction("bob cat 1, ann cat 1", caller=ANN))
    assert event == TransferForbidden()
    assert market.run(market.transaction("bob cat 1, ann cat 1")) is None


@pytest.mark.parametrize("foreign", ["bob cat 1", "bob cat 999", "cat bob 999", "nobody cat 1"])
def test_a_foreign_payer_reveals_nothing_and_keeps_its_key(market: Market, foreign: str) -> None:
    command = market.transaction(f"ann dan 1, {foreign}", caller=ANN)
    assert market.run(command) == (R.ACCOUNT_NOT_OWNED, 1)
    assert market.run(market.transfer("ann dan 1")) is R.IDEMPOTENCY_CONFLICT
    assert market.run(market.transaction("bob cat 1, cat dan 1")) is None


def test_a_former_owner_can_only_retry(market: Market) -> None:
    command = market.transaction("ann cat 1, ann dan 1", caller=ANN)
    market.command(command)
    market.change("ann", AccountStatus.OPEN, owner="bob")
    assert isinstance(market.last_event(command), TransferDeduplicated)
    market.run(market.transaction("ann cat 1, ann dan 1", "new", caller=BOB))
    event = market.last_event(market.transaction("ann cat 1, ann dan 1", "new", caller=ANN))
    assert event == TransferForbidden()
