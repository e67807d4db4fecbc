"""The guides' reports know metered usage, disputes' fees, and statements without ids."""

from collections.abc import Iterator
from contextlib import closing
from datetime import timedelta
from decimal import Decimal
from functools import partial
from itertools import product
from typing import Final, NamedTuple

import pytest

from ewallet_client.types import RefundOf
from tests.system.crossing.books import Reports, Rows, days_of, guide_query, next_month
from tests.system.crossing.sale import recipe
from tests.system.recipe_wallet import RecipeWallet, serve

pytestmark = [pytest.mark.server, pytest.mark.slow, pytest.mark.xdist_group("reports")]


class Dispute(NamedTuple):
    """A chargeback of a whole order of 40, for which the shop also pays a fee of 15.

    The shop has refunded another order of 1 before.
    """

    release: str
    """That of the recipe which booked it."""
    refunded_before: int
    fee_payee: str

    def __str__(self) -> str:
        return f"{self.release}-{self.refunded_before}-{self.fee_payee}"


DISPUTES: Final = [
    *(Dispute("2.4", *each) for each in product((0, 15, 40), ("fees", "cards"))),
    *(Dispute("2.3", refunded, "fees") for refunded in (0, 15, 40)),
    Dispute("2.3", 0, "cards"),
]

STATEMENTS: Final[dict[str, tuple[list[int], list[int], Rows]]] = {
    "one-unbooked": ([*range(1, 10)], [*range(1, 11)], [(None, 10, None)]),
    "equal-amounts": ([5] * 9, [5] * 10, [(None, 50, 45)]),
    "booked-twice": ([5, 5], [5], [(None, 5, 10)]),
    "booked-twice-and-reversed": ([5, 5, -5], [5], []),
    "wrong-sign": ([-5], [5], [(None, 5, -5)]),
    "not-on-the-statement": ([5, 7], [5], [("Deposit", None, 7)]),
    "returned": ([-5, 5], [-5, 5], []),
    "two-unbooked-cancel-out": ([], [-5, 5], [(None, 0, None)]),
}
"""By bank account: the booked amounts, the statement's lines without an id, and the differences."""


def book_usage(wallet: RecipeWallet) -> None:
    """Ann buys 100 and uses 60."""
    metered = recipe("metered_usage", USER="cards:ann", USAGE="cards:ann@usage")
    assert metered.USAGE.removeprefix(metered.USER) == "@usage"
    metered.open_accounts(wallet.platform)
    wallet.move(metered.ISSUER, "cards:ann", 100, metered.ASSET)
    metered.reserve(wallet.platform, "request", "1", wallet.now() + timedelta(days=1))
    metered.settle(wallet.platform, "request", "60")


def book_dispute(wallet: RecipeWallet, dispute: Dispute) -> None:
    platform = wallet.platform
    cards, shop, fees = (f"{dispute}:{name}" for name in ("cards", "shop", "fees"))
    for account_id in (cards, shop, fees):
        platform.open_account(account_id, "USD", "unlimited")
    platform.transfer(cards, shop, "1", "USD", "other-order")
    other_order = RefundOf(from_account_id=cards, transaction_id="other-order")
    platform.transfer(shop, cards, "1", "USD", "other-refund", refund_of=other_order)
    platform.transfer(cards, shop, "40", "USD", "order")
    order = RefundOf(from_account_id=cards, transaction_id="order")
    if refunded := Decimal(dispute.refunded_before):
        platform.transfer(shop, cards, refunded, "USD", "refund", refund_of=order)

    disputes = recipe("chargeback", CARDS=cards, SHOP=shop)
    dispute_id = str(dispute)
    debit = partial(platform.transfer, shop, metadata={"dispute": dispute_id}, force=True)
    if dispute.release == "2.3":  # today's recipe then repeats it
        id_of = disputes.ATTEMPTS.id
        if refunded < 40:
            debit(cards, 40 - refunded, "USD", id_of("chargeback", dispute_id), refund_of=order)
        if refunded:
            debit(cards, refunded, "USD", id_of("chargeback-rest", dispute_id))
    disputes.charge_back(platform, dispute_id, "order", Decimal(40))
    debit(f"{dispute}:{dispute.fee_payee}", "15", "USD", "fee")


def book_dispute_by_hand(wallet: RecipeWallet) -> None:
    """Book a chargeback of 40 without `refund_of` or `chargeback_of`, and then its fee of 15."""
    for account_id in ("hand:cards", "hand:shop"):
        wallet.platform.open_account(account_id, "USD")
    debit = partial(wallet.platform.transfer, metadata={"dispute": "hand"}, force=True)
    debit("hand:shop", "hand:cards", "40", "USD", "chargeback")
    debit("hand:shop", "hand:cards", "15", "USD", "fee")


def book_deposits(wallet: RecipeWallet, bank: str, amounts: list[int]) -> None:
    """Book amounts that share a reference, and 5 that the statement lists with an id."""
    platform = wallet.platform
    customer = wallet.new_bank()
    platform.open_account(bank, "USD", "unlimited")
    platform.transfer(bank, customer, "5", "USD", "wire-1")
    for number, usd in enumerate(amounts):
        payer, payee = (bank, customer) if usd > 0 else (customer, bank)
        platform.transfer(payer, payee, str(abs(usd)), "USD", str(number), reference="Deposit")


@pytest.fixture(scope="module")
def wallet() -> Iterator[RecipeWallet]:
    with serve() as served:
        next_month(served)
        yield served


@pytest.fixture(scope="module")
def reports(wallet: RecipeWallet, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Reports]:
    book_usage(wallet)
    book_dispute_by_hand(wallet)
    for dispute in DISPUTES:
        book_dispute(wallet, dispute)
    for bank, (booked, _, _) in STATEMENTS.items():
        book_deposits(wallet, bank, booked)
    with closing(Reports(wallet, tmp_path_factory.mktemp("reports"))) as built:
        yield built


def test_used_credit_is_no_longer_owed(wallet: RecipeWallet, reports: Reports) -> None:
    query = guide_query("finance.md", "owed_to_customers", days_of(wallet.now().date()))
    assert reports.rows(query) == [("CREDITS", 1, 40, 0)]


def test_the_monthly_report_separates_usage_from_top_ups(reports: Reports) -> None:
    rows = reports.rows(guide_query("sql.md", "as month", {}))
    paid = {payees: amount for _, payees, currency, amount, _ in rows if currency == "CREDITS"}
    assert paid == {"cards": 100, "usage": 60}


@pytest.mark.parametrize("dispute", DISPUTES, ids=str)
def test_a_disputes_fee_is_no_refund(reports: Reports, dispute: Dispute) -> None:
    rows = reports.rows("select payee_id, sum(paid), sum(refunded) from turnover group by all")
    assert (f"{dispute}:shop", 1 + 40, 1 + dispute.refunded_before + 40) in rows
    assert (f"{dispute}:{dispute.fee_payee}", 15, 0) in rows


def test_a_chargeback_that_names_no_order_is_still_a_refund(reports: Reports) -> None:
    query = "select sum(paid), sum(refunded) from turnover where from_account_id = 'hand:shop'"
    assert reports.rows(query) == [(15, 40)]


@pytest.mark.parametrize("bank", STATEMENTS)
def test_lines_without_an_id_are_matched_by_amount(
    wallet: RecipeWallet, reports: Reports, bank: str
) -> None:
    _, lines, expected = STATEMENTS[bank]
    month = wallet.now().date()
    assert reports.differences(bank, month, {"wire-1": "5"}, map(str, lines)) == expected
