"""Filtered lists, their downloads, and the sum of accounts with a prefix."""

from datetime import UTC, datetime, timedelta

import pytest
from playwright.sync_api import Page, Route, expect

from tests.browser.browsing import WAIT_MS, Visit
from tests.browser.views import csv_rows, statement
from tests.browser.wallet import BrowsedWallet

pytestmark = [pytest.mark.browser, pytest.mark.server]

expect.set_options(timeout=WAIT_MS)

PAST_DAY = str(datetime.now(UTC).date() - timedelta(days=3))
OVER_A_PAGE = 501


def downloaded(page: Page) -> list[dict[str, str]]:
    with page.expect_download() as started:
        page.get_by_role("button", name="Download this list").click()
    return csv_rows(started.value)


def test_transfers_are_filtered_by_day_and_outcome_and_downloaded(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    payer, payee = wallet.open("sieve-payer", "10"), wallet.open("sieve-payee")
    leg = {"from_account_id": payer, "to_account_id": payee, "currency": "USD"}
    legs = [leg | {"amount": "1", "reference": '=1, "a";@b'}, leg | {"amount": "2"}]
    wallet.send("POST", "/wallet/transactions", {"transaction_id": "sieve-1", "transfers": legs})
    wallet.reject(payer, payee, "99.00", "sieve-2")
    page = visit.go("transfers")
    rows = page.get_by_role("row").filter(has_text=payer)
    page.get_by_label("Outcome").select_option("rejected")
    expect(rows).to_have_count(1)
    expect(rows).to_contain_text("sieve-2")
    page.get_by_label("Outcome").select_option("completed")
    page.get_by_label("First day").fill(PAST_DAY)
    ours = [row for row in downloaded(page) if row["from_account_id"] == payer]
    assert [(row["transfer_index"], row["amount"], row["reference"]) for row in ours] == [
        ("0", "1.00", "'=1, \"a\";'@b"),
        ("1", "2.00", ""),
    ]
    page.get_by_label("Last day").fill(PAST_DAY)
    expect(page.locator("main")).to_contain_text("No transfers match.")


def test_a_filtered_statement_is_downloaded_with_all_its_pages(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    payer, payee = wallet.open("pages-payer", "1000"), wallet.open("pages-payee")
    leg = {"from_account_id": payer, "to_account_id": payee, "amount": "1", "currency": "USD"}
    batch = [leg | {"transaction_id": f"pages-{number}"} for number in range(OVER_A_PAGE)]
    assert visit.page.request.post("/wallet/transfers", data=batch).ok
    wallet.pay(payee, payer, "5.00", "pages-back")
    visit.expected = "status of 404"  # the chart samples times before the account was opened
    page = visit.go(f"accounts/{payer}")
    filters = page.get_by_role("form", name="Filters")
    filters.get_by_label("Last day").fill(PAST_DAY)
    expect(page.locator("main")).to_contain_text("No entries match.")
    filters.get_by_label("Last day").fill("")
    expect(statement(page).first).to_contain_text("pages-back")
    filters.get_by_label("Direction").select_option("debit")
    assert [row["amount"] for row in downloaded(page)] == ["-1.00"] * OVER_A_PAGE


def test_accounts_with_a_prefix_are_summed_exactly_and_at_one_instant(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    """Their ids sort last, so that other tests find theirs on the first page of accounts."""
    ids = [f"zz-{number:03}" for number in range(OVER_A_PAGE)]
    accounts = [{"account_id": each, "currency": "CHF", "overdraft_limit": "9"} for each in ids]
    assert visit.page.request.post("/wallet/accounts", data=accounts).ok
    bank = wallet.open("zzbank", "90071992547409.93", "CHF")  # more than a float holds

    def pay(payer: str, payee: str, amount: str) -> None:
        ends = {"from_account_id": payer, "to_account_id": payee, "transaction_id": "owed"}
        wallet.send("POST", "/wallet/transfer", ends | {"amount": amount, "currency": "CHF"})

    def pay_between_pages(route: Route) -> None:
        pay(ids[0], ids[-1], "7.00")
        route.continue_()

    pay(bank, ids[0], "90071992547409.93")
    pay(ids[1], ids[-1], "0.05")
    page = visit.go("totals")
    page.route("**/wallet/accounts?*page_token*", pay_between_pages)
    page.get_by_label("Sum ids that begin with").fill("zz-")
    page.get_by_role("button", name="Show").click()
    expect(page.get_by_role("table", name="begin with").get_by_role("cell")).to_have_text(
        ["CHF", "501", "90,071,992,547,409.98", "\N{MINUS SIGN}0.05", "90,071,992,547,409.93"]
    )
    assert wallet.account(ids[-1])["balance"] == "7.05"
    expect(visit.go(f"totals/{PAST_DAY}/zz-").locator("main")).to_contain_text("none at that time")
