"""Credit that expires is spent before cash, in the order of expiry, and never twice or late."""

from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field
from datetime import date
from decimal import Decimal
from functools import partial
from itertools import count
from random import Random
from threading import Event
from types import SimpleNamespace
from typing import Any

import pytest

from ewallet_client import RejectedError, UnknownOutcomeError, WalletClient
from tests.polling import until
from tests.system.recipe_cases import DAY, TODAY, closed_payee
from tests.system.recipe_wallet import (
    CrashError,
    RecipeWallet,
    TappedClient,
    at_once,
    crashing,
    interleave,
    load,
    serve,
)

pytestmark = [pytest.mark.server, pytest.mark.slow, pytest.mark.xdist_group("credits")]


@pytest.fixture(scope="module", params=[1, 4], ids=["one partition", "four partitions"])
def wallet(request: pytest.FixtureRequest) -> Iterator[RecipeWallet]:
    with serve(request.param) as served:
        yield served


@dataclass
class Books:
    """A customer's money in whole dollars, and the model of what an order does to it."""

    cash: int
    credit: Counter[date] = field(default_factory=Counter)
    """By last day."""
    shop: int = 0

    def charge(self, price: int, today: date) -> bool:
        valid_days = sorted(day for day in self.credit if day >= today)
        if price > self.cash + sum(self.credit[day] for day in valid_days):
            return False
        self.shop += price
        for day in valid_days:
            share = min(price, self.credit[day])
            self.credit[day] -= share
            price -= share
        self.cash -= price
        return True


class Customer:
    """The recipe, with new accounts."""

    def __init__(self, wallet: RecipeWallet, cash: int) -> None:
        self.wallet = wallet
        self.recipe: SimpleNamespace = load("several_balances")
        self._grant_ids = count()
        # Payers reserve in the order of their partitions, so credit is reserved before cash fails.
        wallet.relocate(self.recipe, "CASH", wallet.served.world.slots.partition_count - 1)
        wallet.relocate(self.recipe, "TILL", 0)
        wallet.office.open_account(self.recipe.BANK, "USD", "100000")
        self.recipe.open_till(wallet.platform)
        wallet.fund(self.recipe.CASH, cash)
        wallet.fund(self.recipe.SHOP, 0)

    def grant(self, usd: int, days: range) -> list[Any]:
        """Give a grant that ends on each of some days, counted from today."""
        give = partial(self.recipe.give_grant, self.wallet.platform)
        grants = [
            partial(give, str(next(self._grant_ids)), str(usd), TODAY + n * DAY) for n in days
        ]
        return at_once(*grants)

    def charge(self, order_id: str, price: int, today: date = TODAY, client: object = None) -> str:
        """Return "paid", or the code of the rejection."""
        try:
            self.recipe.charge(client or self.wallet.platform, order_id, Decimal(price), today)
        except RejectedError as error:
            return str(error.code)
        return "paid"

    def books(self) -> Books:
        """Return the balances, while no order is unfinished."""
        recipe = self.recipe
        assert self.wallet.balance(recipe.ESCROW) == self.wallet.balance(recipe.TILL) == 0
        books = Books(int(self.wallet.balance(recipe.CASH)))
        books.shop = int(self.wallet.balance(recipe.SHOP))
        for account in self.wallet.office.iter_accounts(owner="grants", prefix=recipe.CREDIT):
            last_day = date.fromisoformat(account["account_id"][-10:])
            books.credit[last_day] = int(Decimal(account["balance"]))
        return books

    def credit(self) -> list[int]:
        """Return the balances of the credit accounts, the first to expire first."""
        return [usd for _, usd in sorted(self.books().credit.items())]


@pytest.mark.parametrize("cash", [0, 50])
@pytest.mark.parametrize(("grants", "price"), [(20, 13), (20, 14), (20, 15), (120, 110)])
def test_an_order_is_paid_from_any_number_of_grants(
    wallet: RecipeWallet, grants: int, price: int, cash: int
) -> None:
    customer = Customer(wallet, cash)
    customer.grant(1, range(grants))
    assert customer.charge("x", price) == "paid"
    assert customer.credit() == [0] * price + [1] * (grants - price)
    assert (customer.books().cash, customer.books().shop) == (cash, price)


def test_two_grants_that_end_on_the_same_day_add_up_and_a_repeat_adds_nothing(
    wallet: RecipeWallet,
) -> None:
    customer = Customer(wallet, cash=0)
    give = partial(customer.recipe.give_grant, wallet.platform)
    at_once(*(partial(give, grant_id, "5", TODAY) for grant_id in "aabb"))
    assert at_once(partial(give, "a", "5", TODAY + DAY)) == ["idempotency_conflict"]
    assert customer.credit() == [10, 0]
    assert customer.charge("x", 10) == "paid"


@pytest.mark.parametrize(
    ("cash", "usd", "grants"), [(0, 100, 1), (50, 100, 1), (50, 5, 20)], ids=str
)
def test_orders_that_fail_make_no_other_take_cash_or_be_declined(
    wallet: RecipeWallet, cash: int, usd: int, grants: int
) -> None:
    customer = Customer(wallet, cash)
    customer.grant(usd, range(grants))

    def order(worker: int, price: int) -> set[str]:
        return {customer.charge(f"{price}-{worker}-{number}", price) for number in range(24)}

    outcomes = at_once(
        *(partial(order, worker, price) for price in (1, 500) for worker in range(4))
    )
    assert outcomes == [{"paid"}] * 4 + [{"insufficient_funds"}] * 4
    assert (customer.books().cash, sum(customer.credit())) == (cash, 4)


def test_an_order_waits_for_credit_that_a_failing_one_has_reserved(wallet: RecipeWallet) -> None:
    customer = Customer(wallet, cash=50)
    recipe = customer.recipe
    if wallet.partition_of(recipe.CASH) == 0:
        pytest.skip("within one partition, nothing is reserved")
    day = next(
        n for n in count() if wallet.partition_of(recipe.credit_account(TODAY + n * DAY)) < 3
    )
    (account_id,) = customer.grant(100, range(day, day + 1))
    is_sent = Event()

    def note(name: str, call: Callable[[], object]) -> object:
        if name == "transaction":
            is_sent.set()
        return call()

    with ThreadPoolExecutor(2) as threads, wallet.stalled(recipe.CASH):
        failing = threads.submit(customer.charge, "failing", 500)
        until(lambda: wallet.office.account(account_id)["available"], lambda usd: usd == "0.00")
        small = threads.submit(customer.charge, "x", 1, TODAY, TappedClient(wallet.platform, note))
        until(is_sent.is_set, bool)
    assert (failing.result(), small.result()) == ("insufficient_funds", "paid")
    assert (customer.books().cash, customer.credit()) == (50, [99])


def test_an_order_takes_three_requests_after_a_year_of_daily_grants(wallet: RecipeWallet) -> None:
    customer = Customer(wallet, cash=0)
    recipe = customer.recipe
    expired = (recipe.credit_account(TODAY - n * DAY) for n in range(1, 366))
    wallet.office.open_accounts(
        {"account_id": each, "currency": "USD", "owner": "grants"} for each in expired
    )
    customer.grant(1, range(-3, 30))
    requests: list[str] = []

    def note(name: str, call: Callable[[], object]) -> object:
        requests.append(name)
        return call()

    assert customer.charge("x", 2, client=TappedClient(wallet.platform, note)) == "paid"
    assert requests == ["recorded_transfer", "accounts", "transaction"]


def test_a_grant_is_valid_through_its_last_day(wallet: RecipeWallet) -> None:
    customer = Customer(wallet, cash=0)
    customer.grant(5, range(-1, 1))
    assert customer.charge("too much", 6) == "insufficient_funds"
    assert customer.charge("too late", 1, TODAY + DAY) == "insufficient_funds"
    assert customer.charge("x", 5) == "paid"
    assert customer.credit() == [5, 0]


@pytest.mark.parametrize("grants", [1, 20])
def test_a_repeat_reports_the_payment_although_nothing_is_left(
    wallet: RecipeWallet, grants: int
) -> None:
    customer = Customer(wallet, cash=5)
    customer.grant(1, range(grants))
    assert customer.charge("x", grants + 5) == "paid"
    assert customer.charge("x", grants + 5, TODAY + 99 * DAY) == "paid"
    assert customer.charge("x", grants) == "idempotency_conflict"
    assert customer.books().shop == grants + 5


def test_an_order_skips_frozen_and_foreign_credit(wallet: RecipeWallet) -> None:
    customer = Customer(wallet, cash=50)
    frozen, _ = customer.grant(1, range(2))
    wallet.office.change_account(frozen, status="frozen")
    hers = customer.recipe.credit_account(TODAY + 9 * DAY)
    wallet.ann.open_account(hers, "KRW")
    wallet.move(wallet.new_bank("KRW"), hers, 1, "KRW")
    assert customer.charge("x", 5) == "paid"
    assert (customer.credit(), customer.books().cash) == ([1, 0], 46)


@pytest.mark.parametrize("grants", [1, 30])
def test_a_refund_returns_credit_as_credit_once(wallet: RecipeWallet, grants: int) -> None:
    customer = Customer(wallet, cash=5)
    customer.grant(1, range(grants))
    before = customer.books()
    steps = customer.recipe.charge(wallet.platform, "x", Decimal(grants + 3), TODAY)
    for step in 2 * steps[::-1]:
        customer.recipe.give_back(wallet.platform, step)
    assert customer.books() == before


@pytest.mark.parametrize("is_declined", [False, True], ids=["paid", "declined"])
def test_the_next_order_that_needs_cash_finishes_a_large_one_that_crashed_at_any_request(
    wallet: RecipeWallet, *, is_declined: bool
) -> None:
    customer = Customer(wallet, cash=1_000)
    recipe = customer.recipe
    customer.grant(1, range(15))
    before = customer.books()
    for requests in count(1):
        order_id = f"crashes-{requests}"
        has_crashed = True
        with closed_payee(wallet, "", recipe.SHOP) if is_declined else nullcontext():
            with suppress(CrashError):
                customer.charge(order_id, 15, client=crashing(wallet.platform, requests))
                has_crashed = False
            assert customer.charge(f"next-{requests}", 5_000) != "paid"
            assert customer.books().shop in {0, 15}, "and nothing is left in escrow"
            outcome = customer.charge(order_id, 15)
        assert outcome == ("to_account_closed" if is_declined else "paid")
        if not is_declined:
            assert customer.credit() == [0] * 15
            for step in recipe.charge(wallet.platform, order_id, Decimal(15), TODAY)[::-1]:
                recipe.give_back(wallet.platform, step)
        assert customer.books() == before
        if not has_crashed:
            break


def test_a_price_with_a_fraction_of_a_cent_takes_nothing_and_blocks_no_later_order(
    wallet: RecipeWallet,
) -> None:
    customer = Customer(wallet, cash=50)
    customer.grant(1, range(20))
    before = customer.books()
    charge = partial(customer.recipe.charge, wallet.platform)
    assert at_once(partial(charge, "taxed", Decimal("15.005"), TODAY)) == ["invalid_request"]
    assert customer.books() == before
    charge("next", Decimal("25.000"), TODAY)
    assert customer.books().shop == 25


def test_an_order_that_the_next_one_will_pay_is_not_reported_as_declined(
    wallet: RecipeWallet,
) -> None:
    """The platform's key stops working once the order has credit in escrow."""
    customer = Customer(wallet, cash=50)
    customer.grant(1, range(15))
    with WalletClient(wallet.served.url, key="revoked") as revoked:

        def lose_the_key(_name: str, call: Callable[[], object]) -> object:
            return revoked.account("any") if wallet.balance(customer.recipe.ESCROW) else call()

        with pytest.raises(UnknownOutcomeError, match="unauthenticated"):
            customer.charge("x", 15, client=TappedClient(wallet.platform, lose_the_key))
    assert customer.charge("next", 5) == "paid"
    assert customer.books().shop == 20


def test_an_order_takes_no_cash_while_credit_returns_from_escrow(wallet: RecipeWallet) -> None:
    """The large order is declined and gives its credit back just after the small one has listed."""
    customer = Customer(wallet, cash=50)
    recipe = customer.recipe
    customer.grant(1, range(14))
    with pytest.raises(CrashError):
        customer.charge("large", 20, client=crashing(wallet.platform, 1, of="transaction"))
    assert wallet.balance(recipe.ESCROW) == 13

    def decline_the_large_order(name: str, call: Callable[[], object]) -> object:
        if name == "holds" and wallet.balance(recipe.ESCROW):
            wallet.office.change_account(recipe.CASH, status="frozen")
            assert customer.charge("helper", 5_000) != "paid"
            wallet.office.change_account(recipe.CASH, status="open")
        return call()

    tapped = TappedClient(wallet.platform, decline_the_large_order)
    assert customer.charge("small", 5, client=tapped) == "paid"
    assert (customer.books().cash, sum(customer.credit())) == (50, 9)


def test_an_order_that_is_resumed_later_takes_nothing_more_from_what_has_expired(
    wallet: RecipeWallet,
) -> None:
    customer = Customer(wallet, cash=50)
    customer.grant(1, range(20))
    with pytest.raises(CrashError):
        customer.charge("x", 20, client=crashing(wallet.platform, 1, of="transaction"))
    assert customer.charge("x", 20, TODAY + 15 * DAY) == "paid"
    assert customer.credit() == [0] * 13 + [1] * 2 + [0] * 5
    assert customer.books().cash == 48


@pytest.mark.parametrize("seed", range(2))
def test_orders_with_repeats_and_crashes_agree_with_the_model(
    wallet: RecipeWallet, seed: int
) -> None:
    random = Random(seed)
    customer = Customer(wallet, cash=60)
    model = Books(cash=60)
    orders: dict[str, tuple[int, str]] = {}
    today = TODAY
    for number in range(8):
        first = (today - TODAY).days + random.randint(-2, 5)
        days = range(first, first + random.choice([1, 2, 20]))
        usd = random.randint(1, 2)
        customer.grant(usd, days)
        model.credit.update({TODAY + n * DAY: usd for n in days})

        order_id = str(number)
        price = random.choice([1, 3, 18, 30, 45, 200])
        outcome = "paid" if model.charge(price, today) else "insufficient_funds"
        orders[order_id] = (price, outcome)
        calls = 3 * [partial(customer.charge, order_id, price, today)]
        interleave(random, wallet.platform, calls, crashes=0.1)
        assert customer.charge(order_id, price, today) == outcome

        today += random.choice([0, 1, 4]) * DAY
        old_id = random.choice([*orders])
        old_price, old_outcome = orders[old_id]
        assert customer.charge(old_id, old_price, today) == old_outcome
        assert customer.books() == model


@pytest.mark.parametrize("seed", range(4))
def test_racing_orders_that_crash_end_as_if_they_had_come_one_after_the_other(
    wallet: RecipeWallet, seed: int
) -> None:
    random = Random(seed)
    cash = random.choice([0, 10, 100])
    customer = Customer(wallet, cash)
    customer.grant(1, range(-2, 45))
    model = customer.books()
    prices = {str(number): random.choice([1, 4, 15, 20, 30, 50]) for number in range(5)}

    calls = [partial(customer.charge, order_id, price, TODAY) for order_id, price in prices.items()]
    first_outcomes = interleave(random, wallet.platform, 2 * calls, crashes=0.03)
    outcomes = [customer.charge(order_id, price) for order_id, price in prices.items()]

    for first, final in zip(first_outcomes, 2 * outcomes, strict=True):
        assert first in {final, CrashError}
    assert set(outcomes) <= {"paid", "insufficient_funds"}
    # The paid orders go first in the model, which must then decline all others.
    for price, outcome in sorted(
        zip(prices.values(), outcomes, strict=True), key=lambda each: each[1] != "paid"
    ):
        assert model.charge(price, TODAY) is (outcome == "paid")
    books = customer.books()
    assert (books.shop, books.cash) == (model.shop, model.cash)
    assert books.credit.total() == model.credit.total()
    assert customer.credit()[:2] == [1, 1], "these have expired"
