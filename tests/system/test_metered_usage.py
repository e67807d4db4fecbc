"""The metered recipe spends an allowance first, and takes back exactly what is left of it."""

from collections.abc import Iterator
from contextlib import suppress
from datetime import datetime, timedelta, timezone
from decimal import Decimal
from functools import partial
from random import Random
from uuid import uuid4

import pytest

from ewallet_client import WalletError
from ewallet_client.types import RefundOf
from tests.system.recipe_cases import DAY, Step
from tests.system.recipe_wallet import CrashError, RecipeWallet, at_once, crashing, load, serve

pytestmark = [pytest.mark.server, pytest.mark.slow, pytest.mark.xdist_group("metered usage")]


@pytest.fixture(scope="module")
def wallet() -> Iterator[RecipeWallet]:
    with serve() as served:
        yield served


class Customer:
    """A customer in her first month, which began before she had accounts."""

    def __init__(self, wallet: RecipeWallet, allowance: int = 10, bought: int = 0) -> None:
        self.wallet = wallet
        self.recipe = load("metered_usage")
        self.recipe.open_accounts(wallet.platform)
        self.start = wallet.now() - DAY
        self.grant(allowance)
        wallet.move(self.recipe.ISSUER, self.recipe.USER, bought, self.recipe.ASSET)

    def grant(self, amount: int) -> None:
        if amount:
            self.recipe.grant(self.wallet.platform, self.start, str(amount))

    def reserve(self, estimate: str = "1") -> str:
        request_id = uuid4().hex
        until = self.wallet.now() + DAY
        assert self.recipe.reserve(self.wallet.platform, request_id, estimate, until)
        return request_id

    def settle(self, request_id: str, cost: str) -> None:
        self.recipe.settle(self.wallet.platform, request_id, cost)

    def refund(self, request_id: str, amount: str) -> None:
        recipe = self.recipe
        payment_id = recipe.ATTEMPTS.id("usage", request_id)
        original = RefundOf(from_account_id=recipe.USER, transaction_id=payment_id)
        self.wallet.office.transfer(
            recipe.USAGE, recipe.USER, amount, recipe.ASSET, uuid4().hex, refund_of=original
        )

    def end_month(self) -> tuple[datetime, datetime]:
        """Begin the next month, and return the start and end of the old one."""
        month = self.start, self.wallet.now() + timedelta(seconds=1)
        self.wallet.pass_time(timedelta(seconds=2))
        _, self.start = month
        return month

    def take_back(self, month: tuple[datetime, datetime]) -> object:
        return self.recipe.take_back(self.wallet.platform, *month)

    def remaining(self) -> object:
        return self.recipe.remaining(self.wallet.platform, self.start)


@pytest.mark.parametrize(
    ("allowance", "bought", "cost", "unused", "kept"),
    [
        (10, 0, "0.40", "9.60", "0"),
        (10, 5, "0.40", "9.60", "5"),
        (10, 5, "9.999999", "0.000001", "5"),
        (10, 5, "10", "0", "5"),
        (10, 5, "12", "0", "3"),
        (10, 0, "12", "0", "-2"),
        (0, 5, "0.0017", "0", "4.9983"),
    ],
)
def test_the_unused_allowance_is_taken_back_once_and_bought_credit_stays(
    wallet: RecipeWallet, *, allowance: int, bought: int, cost: str, unused: str, kept: str
) -> None:
    ann = Customer(wallet, allowance, bought)
    ann.grant(allowance)  # a repeat
    ann.settle(ann.reserve(), cost)
    assert ann.remaining() == (Decimal(unused), Decimal(kept))
    start, end = ann.end_month()
    starts = start, start, start.astimezone(timezone(timedelta(hours=9)))
    taken = at_once(*(partial(ann.take_back, (each, end)) for each in starts))
    assert taken == [Decimal(unused)] * 3
    assert ann.remaining() == (0, Decimal(kept))


@pytest.mark.parametrize(
    ("cost", "billed"), [("0.0001851", "0.000186"), ("0.0001850", "0.000185"), ("1E-9", "0.000001")]
)
def test_the_recipe_rounds_an_estimate_and_a_cost_up(
    wallet: RecipeWallet, cost: str, billed: str
) -> None:
    ann = Customer(wallet)
    request_id = ann.reserve(cost)
    assert wallet.office.account(ann.recipe.USER)["held"] == billed
    ann.settle(request_id, cost)
    ann.settle(request_id, cost)
    assert wallet.balance(ann.recipe.USAGE) == Decimal(billed)


def test_neither_the_wallet_nor_the_client_rounds(wallet: RecipeWallet) -> None:
    recipe = Customer(wallet).recipe
    with pytest.raises(WalletError, match="amount"):
        wallet.move(recipe.USER, recipe.USAGE, Decimal("0.0001851"), recipe.ASSET)
    assert wallet.balance(recipe.USAGE) == 0


@pytest.mark.parametrize("bought", [0, 5])
@pytest.mark.parametrize(
    "order",
    ["settle grant take", "grant take settle", "take settle grant", "take grant expire settle"],
)
def test_a_hold_that_spans_the_months_end_is_paid_from_the_new_allowance(
    wallet: RecipeWallet, order: str, bought: int
) -> None:
    ann = Customer(wallet, bought=bought)
    ann.settle(ann.reserve(), "2")
    request_id = ann.reserve("8")
    month = ann.end_month()
    steps: dict[str, Step] = {
        "settle": partial(ann.settle, request_id, "3"),
        "grant": partial(ann.grant, 10),
        "take": partial(ann.take_back, month),
        "expire": partial(wallet.pass_time, 2 * DAY),
    }
    for name in order.split():
        steps[name]()
    assert ann.take_back(month) == 8
    assert ann.remaining() == (7, bought)


def test_a_cost_that_is_settled_at_midnight_belongs_to_the_new_month(wallet: RecipeWallet) -> None:
    ann = Customer(wallet)
    ann.settle(ann.reserve(), "3")
    midnight = datetime.fromisoformat(next(wallet.office.iter_entries(ann.recipe.USAGE))["at"])
    start, end = ann.end_month()
    assert ann.recipe.usage(wallet.platform, start, midnight) == 0
    assert ann.recipe.usage(wallet.platform, midnight, end) == 3


def test_nothing_is_taken_back_before_the_month_has_ended(wallet: RecipeWallet) -> None:
    ann = Customer(wallet)
    with pytest.raises(WalletError, match="timestamp_in_future"):
        ann.take_back((ann.start, wallet.now() + DAY))
    assert ann.remaining() == (10, 0)


def test_taking_back_passes_a_freeze_and_uses_up_no_spending_limit(wallet: RecipeWallet) -> None:
    ann = Customer(wallet)
    user = ann.recipe.USER
    wallet.office.change_account(
        user, status="frozen", spending_limit={"amount": "1", "per": "day"}
    )
    assert ann.take_back(ann.end_month()) == 10
    assert wallet.office.account(user)["spent"] == "0.000000"


def test_no_more_than_the_allowance_is_taken_back_after_a_late_refund(wallet: RecipeWallet) -> None:
    ann = Customer(wallet, allowance=0, bought=5)
    ann.settle(ann.reserve(), "3")
    ann.end_month()
    ann.grant(10)
    wallet.move(ann.recipe.USAGE, ann.recipe.USER, 3, ann.recipe.ASSET)
    assert ann.take_back(ann.end_month()) == 10
    assert ann.remaining() == (0, 5)


@pytest.mark.parametrize(
    ("debit", "unused", "kept"), [("refund", 9, 2), ("late refund", 6, 5), ("sweep", 6, 2)]
)
def test_only_a_refund_of_the_months_own_request_restores_its_allowance(
    wallet: RecipeWallet, debit: str, unused: int, kept: int
) -> None:
    ann = Customer(wallet, allowance=0, bought=5)
    recipe = ann.recipe
    old_id = ann.reserve()
    ann.settle(old_id, "3")
    ann.end_month()
    ann.grant(10)
    new_id = ann.reserve()
    ann.settle(new_id, "4")
    debits: dict[str, Step] = {
        "refund": partial(ann.refund, new_id, "3"),
        "late refund": partial(ann.refund, old_id, "3"),
        "sweep": partial(wallet.move, recipe.USAGE, recipe.ISSUER, 3, recipe.ASSET),
    }
    debits[debit]()
    month = ann.end_month()
    assert ann.take_back(month) == unused
    assert ann.remaining() == (0, kept)

    wallet.move(recipe.USAGE, recipe.ISSUER, 1, recipe.ASSET)
    assert ann.take_back(month) == unused, "a later debit doesn't change a repeat"


@pytest.mark.parametrize(("refunded", "unused", "kept"), [(3, 3, 5), (6, 0, 5), (10, 0, 1)])
def test_what_was_refunded_of_a_grant_is_not_taken_back_again(
    wallet: RecipeWallet, refunded: int, unused: int, kept: int
) -> None:
    ann = Customer(wallet, allowance=10, bought=5)
    recipe = ann.recipe
    grant_id = recipe.ATTEMPTS.id("allowance", recipe.month_id(ann.start))
    original = RefundOf(from_account_id=recipe.ISSUER, transaction_id=grant_id)
    wallet.office.transfer(
        recipe.USER, recipe.ISSUER, str(refunded), recipe.ASSET, "by-hand", refund_of=original
    )
    ann.settle(ann.reserve(), "4")
    reported = ann.remaining()
    month = ann.end_month()
    assert [ann.take_back(month), ann.take_back(month)] == [unused, unused]
    assert ann.remaining() == (0, kept)
    assert reported == (unused, kept)


@pytest.mark.parametrize("seed", range(3))
def test_one_account_agrees_with_a_model_of_two_despite_crashes(
    wallet: RecipeWallet, seed: int
) -> None:
    random = Random(seed)
    ann = Customer(wallet, bought=200)
    allowance = Decimal(10)
    bought = Decimal(200)
    request_id = ann.reserve()  # one request is always being served
    for _ in range(12):
        if random.random() < 0.35:
            month = ann.end_month()
            ann.grant(10)
            with suppress(CrashError):
                ann.recipe.take_back(crashing(wallet.platform, random.randint(1, 5)), *month)
            assert ann.take_back(month) == allowance
            allowance = Decimal(10)
        else:
            cost = Decimal(random.randint(1, 9_000_000)).scaleb(-6)
            ann.settle(request_id, str(cost))
            request_id = ann.reserve()
            covered = min(cost, allowance)
            allowance -= covered
            bought -= cost - covered
        assert ann.remaining() == (allowance, bought)
