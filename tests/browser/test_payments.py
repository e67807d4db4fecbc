"""Transactions, holds, custom assets, refunds and CSV statements in the console."""

import csv
from datetime import datetime, timedelta
from typing import Any
from urllib.error import HTTPError
from zoneinfo import ZoneInfo

import pytest
from playwright.sync_api import Browser, Page, expect

from tests.browser.browsing import WAIT_MS, Visit
from tests.browser.test_accounts import statement
from tests.browser.test_transfers import balance, expect_paid, form, receipt
from tests.browser.wallet import BrowsedWallet

pytestmark = [pytest.mark.browser, pytest.mark.server]

expect.set_options(timeout=WAIT_MS)


def leg(payer: str, payee: str, amount: str) -> dict[str, Any]:
    return {"from_account_id": payer, "to_account_id": payee, "amount": amount, "currency": "USD"}


def transact(wallet: BrowsedWallet, transaction_id: str, *legs: dict[str, Any]) -> None:
    body = {"transaction_id": transaction_id, "transfers": legs}
    wallet.send("POST", "/wallet/transactions", body)


def test_a_transaction_shows_every_leg_and_the_one_that_failed(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    buyer = wallet.open(wallet.id_in(0, "legs-buyer"), "100")
    shop, fees = wallet.open(wallet.id_in(1, "legs-shop")), wallet.open("legs-fees")
    visit.expected = "status of 404"  # only the first payer has the record
    page = visit.go(f"accounts/{shop}")
    expect(page.locator("main")).to_contain_text("No entries yet.")
    transact(wallet, "legs-1", leg(buyer, shop, "10.00"), leg(shop, fees, "0.30"))
    expect(statement(page)).to_contain_text([f"{fees} Transaction", f"{buyer} Transaction"])
    statement(page).first.click()
    legs = receipt(page).get_by_role("listitem")
    both = [f"{buyer} → {shop} 10.00 USD", f"{shop} → {fees} 0.30 USD"]
    expect(legs).to_have_text(both)
    expect(receipt(page)).to_contain_text(f"New balance of {buyer}")
    expect(page.get_by_role("link", name="Send it back")).to_have_count(0)
    statement(visit.go(f"accounts/{fees}")).click()
    expect(legs).to_have_text(both[1:])
    expect(receipt(page)).to_contain_text(f"only the transfers of {fees}")

    with pytest.raises(HTTPError):
        transact(wallet, "legs-2", leg(buyer, shop, "1.00"), leg(shop, fees, "50.00"))
    row = visit.go("transfers").get_by_role("row").filter(has_text="legs-2")
    expect(row).to_contain_text("50.00 USD")
    row.click()
    expect(legs).to_have_text(
        [f"{buyer} → {shop} 1.00 USD", f"{shop} → {fees} Insufficient funds 50.00 USD"]
    )
    expect(receipt(page)).to_contain_text(f"send money to {shop} first")
    expect(page.get_by_role("link", name="Try again")).to_have_count(0)


def test_open_holds_are_listed_until_they_are_captured_or_voided(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    rider, driver = wallet.open("holds-rider", "100"), wallet.open("holds-driver")
    page = visit.go(f"accounts/{rider}")
    path = f"/wallet/accounts/{rider}/holds"
    for hold_id in ("ride-1", "ride-2"):
        wallet.send("PUT", f"{path}/{hold_id}", {"amount": "8.00"})
    holds = page.get_by_role("table", name="Open holds").locator("tbody tr")
    expect(holds).to_contain_text(["ride-1", "ride-2"])
    capture = leg(rider, driver, "6.50") | {"transaction_id": "fare-1", "hold_id": "ride-1"}
    wallet.send("POST", "/wallet/transfer", capture)
    expect(statement(page)).to_contain_text([f"{driver} Capture"])
    expect(holds).to_have_count(1)
    page.once("dialog", lambda question: question.accept())
    page.get_by_role("button", name="Void ride-2").click()
    expect(holds).to_contain_text(["Voided"])
    assert wallet.send("GET", f"{path}/ride-2")["status"] == "voided"
    statement(page).click()
    expect_paid(page, "6.50 USD")
    expect(receipt(page)).to_contain_text("Holdride-1")


def send_back(page: Page) -> None:
    page.get_by_role("form", name="Send it back").get_by_role("button", name="Send").click()


def test_a_payment_is_sent_back_once_from_any_tab_even_after_a_rejected_refund(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    payer, other = wallet.open("back-payer", "100"), wallet.open("back-other", "100")
    payee, longest = wallet.open("back-payee", "100"), "b" * 64
    wallet.pay(payer, payee, "10.00", longest)
    wallet.pay(other, payee, "10.00", longest)
    wallet.change(payee, status="frozen")
    visit.expected = "status of 4"
    page = visit.go(f"transfers/{payer}/{longest}")
    page.get_by_role("link", name="Send it back").click()
    send_back(page)
    expect(page.locator("main")).to_contain_text("Payer frozen or closed")
    second = visit.context.new_page()
    second.goto(page.url)
    wallet.change(payee, status="open")
    send_back(second)
    expect_paid(second, "10.00 USD")
    expect(second.get_by_role("link", name="Send it back")).to_have_count(0)
    # Another id would let payments that were refunded before an upgrade be refunded again.
    expect(receipt(second)).to_contain_text("refund-410a973c5cbd4d313b37e41100378e97-2")
    second.close()
    send_back(page)
    expect(receipt(page)).to_contain_text("had already been sent back")
    assert (balance(wallet, payer), balance(wallet, payee)) == ("0.00", "10.00")

    send_back(visit.go(f"refund/{other}/{longest}"))  # the same id, but another payment
    expect(receipt(page)).to_contain_text(f"New balance of {payee}0.00 USD")


def test_a_custom_asset_is_listed_suggested_and_sent_with_its_decimals(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    wallet.send("PUT", "/wallet/assets/GRAMS", {"decimals": 4})
    mint, vault = wallet.open("gold-mint", "100", "GRAMS"), wallet.open("gold-vault", "0", "GRAMS")
    page = visit.go("accounts")
    expect(page.get_by_role("table", name="Custom assets")).to_contain_text("GRAMS4 decimals")
    visit.go(f"new/{mint}")
    expect(form(page).get_by_label("Amount")).to_have_attribute("placeholder", "0.0000")
    form(page).get_by_label("Currency").focus()
    expect(page.locator("#known-assets [value=GRAMS]")).to_have_text("4 decimals")
    form(page).get_by_label("To", exact=True).fill(vault)
    form(page).get_by_label("Amount").fill("1.2345")
    form(page).get_by_role("button", name="Send").click()
    expect_paid(page, "1.2345 GRAMS")
    expect(visit.go().get_by_role("table", name="Totals")).to_contain_text("GRAMS 1.2345")


def test_a_statement_is_downloaded_for_days_in_the_time_zone_that_the_console_names(
    browser: Browser, wallet: BrowsedWallet
) -> None:
    payer, payee = wallet.open("csv-payer", "100"), wallet.open("csv-payee")
    paid = wallet.pay(payer, payee, "2.50", "csv-1")
    day = datetime.fromisoformat(paid["completed_at"]).astimezone(ZoneInfo("Asia/Tokyo")).date()
    visit = Visit(browser, wallet.url, timezone_id="Asia/Tokyo")
    page = visit.go(f"accounts/{payee}")
    expect(page.locator("footer")).to_contain_text("Times are in Asia/Tokyo")
    visit.expected = "status of 4"
    page.get_by_role("button", name="Download statement").click()
    page.get_by_label("Last day").fill(str(day - timedelta(days=2)))
    page.get_by_role("button", name="Download CSV").click()
    expect(page.get_by_role("dialog")).to_contain_text("The account was not open yet.")
    page.get_by_label("First day").fill(str(day))
    page.get_by_label("Last day").fill(str(day))
    with page.expect_download() as started:
        page.get_by_role("button", name="Download CSV").click()
    opening, entry, closing = csv.DictReader(started.value.path().read_text().splitlines())
    assert opening["at"] == f"{day - timedelta(days=1)}T15:00:00.000Z"
    assert (entry["transaction_id"], closing["balance"]) == ("csv-1", "2.50")
    statement(page).click()
    expect(receipt(page)).to_contain_text("UTC+9")
    visit.check()
    visit.context.close()
