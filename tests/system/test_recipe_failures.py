"""The recipes for payments that must happen move money once, despite repeats and rejections."""

import runpy
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Final

import pytest

from ewallet_client import NO_LIMIT, RejectedError, WalletClient
from ewallet_client.types import RefundOf
from tests.polling import until
from tests.system.embedded_stack import Stack

pytestmark = [pytest.mark.server, pytest.mark.slow, pytest.mark.xdist_group("running wallet")]

RECIPES: Final = Path(__file__).parents[2] / "examples" / "recipes"
LATER: Final = datetime.now(UTC) + timedelta(days=1)


@pytest.fixture
def client(wallet: Stack, monkeypatch: pytest.MonkeyPatch) -> Iterator[WalletClient]:
    monkeypatch.syspath_prepend(RECIPES)
    with WalletClient(wallet.url) as connected:
        yield connected


def load(name: str) -> SimpleNamespace:
    """Return a recipe, with new account ids."""
    return SimpleNamespace(**runpy.run_path(str(RECIPES / f"{name}.py")))


def at_once(*calls: Callable[[], object]) -> list[object]:
    with ThreadPoolExecutor(len(calls)) as threads:
        return [*threads.map(lambda call: call(), calls)]


def fund(client: WalletClient, bank: str, customer: str) -> None:
    client.open_account(bank, "USD", overdraft_limit="1000")
    client.open_account(customer, "USD")
    client.transfer(bank, customer, "50", "USD", "top-up")


def test_a_top_up_outlasts_every_rejection_and_is_credited_once(client: WalletClient) -> None:
    recipe = load("card_top_up")
    deliveries = [partial(recipe.top_up, client, "charge", recipe.ANN, "50")] * 3
    client.open_account(recipe.CARDS, "USD", overdraft_limit="50")
    assert at_once(*deliveries) == [503] * 3
    client.open_account(recipe.ANN, "USD", max_balance="49")
    assert at_once(*deliveries) == [503] * 3
    client.change_account(recipe.ANN, max_balance=NO_LIMIT)
    client.change_account(recipe.CARDS, overdraft_limit="49")
    assert at_once(*deliveries) == [503] * 3
    client.change_account(recipe.CARDS, overdraft_limit="1000")
    assert at_once(*deliveries) == at_once(*deliveries) == [200] * 3
    for _ in range(2):  # a conflict starts no new attempt
        assert recipe.top_up(client, "charge", recipe.ANN, "51") == 503
    assert client.account(recipe.ANN)["balance"] == "50.00"
    codes = recipe.current_attempt(client, recipe.CARDS, "top-up", "charge").rejections
    assert set(codes) == {"to_account_not_found", "max_balance_exceeded", "insufficient_funds"}


@pytest.mark.parametrize("mishap", ["none", "voided", "captured", "frozen", "no payee"])
def test_an_overrun_is_billed_once_whatever_happens_meanwhile(
    client: WalletClient, mishap: str
) -> None:
    recipe = load("metered_usage")
    fund(client, recipe.BANK, recipe.USER)
    reserve = partial(recipe.reserve, client, "request", "1", LATER)
    settle = partial(recipe.settle, client, "request", "60")
    assert at_once(reserve, reserve, reserve).count(True) == 1
    (hold,) = client.holds(recipe.USER)["holds"]
    if mishap == "voided":
        client.void_hold(recipe.USER, hold["hold_id"])
    elif mishap == "captured":  # and under the one id that the owner has seen
        seen = hold["hold_id"]
        client.transfer(recipe.USER, recipe.BANK, "0.01", "USD", seen, hold_id=seen)
    elif mishap == "frozen":
        client.change_account(recipe.USER, status="frozen")
    elif mishap == "no payee":
        with pytest.raises(RejectedError, match="to_account_not_found"):
            settle()
    client.open_account(recipe.REVENUE, "USD")
    at_once(settle, settle, settle)
    settle()
    assert not reserve()
    assert client.account(recipe.REVENUE)["balance"] == "60.00"
    assert client.account(recipe.USER)["held"] == "0.00"


def test_usage_is_billed_once_after_its_hold_has_expired(client: WalletClient) -> None:
    recipe = load("metered_usage")
    fund(client, recipe.BANK, recipe.USER)
    client.open_account(recipe.REVENUE, "USD")
    for seconds in (0.5, 5, 50):  # on a busy machine, the expiry may pass before the hold is placed
        request_id = f"request-{seconds}"
        with suppress(RejectedError):
            recipe.reserve(client, request_id, "1", datetime.now(UTC) + timedelta(seconds=seconds))
            break
    until(lambda: client.account(recipe.USER)["held"], lambda held: held == "0.00")
    for _ in range(2):
        recipe.settle(client, request_id, "0.70")
    assert client.account(recipe.REVENUE)["balance"] == "0.70"


@pytest.mark.parametrize("refunded", [0, 20, 50])
def test_a_chargeback_is_booked_in_full_and_ends_refunds(
    client: WalletClient, refunded: int
) -> None:
    recipe = load("chargeback")
    fund(client, recipe.BANK, recipe.ANN)
    original = RefundOf(from_account_id=recipe.BANK, transaction_id="top-up")
    refund = partial(client.transfer, recipe.ANN, recipe.BANK, refund_of=original)
    if refunded:
        refund(str(refunded), "USD", "dispute-1")  # which uses up the obvious id
    charge_back = partial(recipe.charge_back, client, "dispute-1", "top-up", Decimal(50))
    if refunded < 50:
        client.transfer(recipe.ANN, recipe.BANK, str(50 - refunded), "USD", "withdrawal")
    client.change_account(recipe.ANN, status="closed")
    with pytest.raises(RejectedError, match="from_account_not_open"):
        charge_back()
    client.change_account(recipe.ANN, status="open")
    at_once(charge_back, charge_back, charge_back)
    charge_back()
    with pytest.raises(RejectedError, match="refund_exceeded"):
        refund("0.01", "USD", "late")
    assert client.account(recipe.ANN)["balance"] == "-50.00"
