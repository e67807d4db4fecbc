"""A rejected payment is tried again with all its fields, and only once."""

import re

import pytest
from playwright.sync_api import Page, expect

from tests.browser.browsing import WAIT_MS, Visit
from tests.browser.views import balance, expect_paid, fill, form, receipt, search
from tests.browser.wallet import BrowsedWallet
from tests.proxy.api.shop import leg

pytestmark = [pytest.mark.browser, pytest.mark.server]

expect.set_options(timeout=WAIT_MS)


def expect_retried(page: Page) -> None:
    later = receipt(page).locator("dl > div").filter(has_text="Tried again as")
    expect(later).to_contain_text("Completed")
    expect(page.get_by_role("link", name="Try again")).to_have_count(0)


def test_a_retry_keeps_reference_and_metadata_and_two_tabs_pay_once(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    payer, payee = wallet.open("again-payer"), wallet.open("again-payee")
    visit.expected = "status of 4"
    first = leg(payer, payee, "60.00") | {"transaction_id": "console-inv", "reference": "INV-31"}
    visit.page.request.post("/wallet/transfer", data=first | {"metadata": {"desk": "4"}})
    wallet.pay(wallet.open("again-bank", "500"), payer, "200.00", "again-top-up")
    page = visit.go(f"transfers/{payer}/console-inv")
    page.get_by_role("link", name="Try again").click()
    expect(page.get_by_label("Reference")).to_have_value("INV-31")
    retry_url = page.url
    other = visit.context.new_page()
    other.goto(retry_url)
    expect(other.get_by_label("Amount")).to_have_value("60.00")
    for each in (page, other):
        each.get_by_role("button", name="Send").click()
        expect_paid(each, "60.00 USD")
        expect(receipt(each)).to_contain_text("desk4")
    assert balance(wallet, payee) == "60.00"
    search(page, "INV-31")
    expect(page.locator("tbody .last")).to_have_text(["Completed", "Insufficient funds"])
    page.get_by_role("link", name=re.compile(r"Receipt of console-inv$")).click()
    expect_retried(page)
    page.goto(retry_url)
    expect_paid(page, "60.00 USD")


def test_sending_the_same_form_again_counts_as_the_retry(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    payer, payee = wallet.open("resent-payer"), wallet.open("resent-payee")
    visit.expected = "status of 4"
    page = visit.go()
    fill(page, payer, payee, "5.00")
    for _ in range(2):
        with page.expect_response("**/wallet/transfer"):
            form(page).get_by_role("button", name="Send", exact=True).click()
        expect(form(page)).to_contain_text("No money moved")
    wallet.change(payer, overdraft_limit="50")
    form(page).get_by_role("button", name="Send", exact=True).click()
    expect_paid(page, "5.00 USD")
    visit.go(f"accounts/{payer}").get_by_role("link", name="Details of").last.click()
    expect_retried(page)


def test_a_refund_is_tried_again_with_its_amount_and_the_search_shows_it(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    buyer, shop = wallet.open("twice-buyer", "50"), wallet.open("twice-shop")
    wallet.pay(buyer, shop, "20.00", "twice-1", "Order 808")
    wallet.change(shop, status="frozen")
    visit.expected = "status of 4"
    page = visit.go(f"refund/{buyer}/twice-1")
    page.get_by_label(f"{shop} → {buyer}").fill("3")
    page.get_by_label("Reference").fill("Broken lid")
    page.get_by_role("button", name="Refund").click()
    expect(page.get_by_role("main")).to_contain_text("No money moved")
    wallet.change(shop, status="open")
    visit.go(f"accounts/{shop}").get_by_role("link", name="Details of").click()
    page.get_by_role("link", name="Try again").click()
    page.get_by_role("button", name="Refund").click()
    expect_paid(page, "3.00 USD")
    expect(receipt(page)).to_contain_text("Broken lid")
    page.go_back()
    expect_retried(page)
    search(page, "Order 808")
    expect(page.locator("tbody .last")).to_have_text("Partly refunded")
    visit.go(f"refund/{buyer}/twice-1").get_by_role("button", name="Refund").click()
    expect_paid(page, "17.00 USD")
    search(page, "Order 808")
    expect(page.locator("tbody .last")).to_have_text("Refunded")


def test_a_rejected_receipt_says_so_if_its_retry_paid_something_else(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    payer, payee = wallet.open("swap-payer", "10"), wallet.open("swap-payee")
    other = wallet.open("swap-other")
    visit.expected = "status of 4"
    page = visit.go()
    fill(page, payer, payee, "60.00")
    form(page).get_by_role("button", name="Send").click()
    expect(form(page)).to_contain_text("No money moved")
    form(page).get_by_label("To", exact=True).fill(other)
    form(page).get_by_label("Amount").fill("4")
    form(page).get_by_role("button", name="Send").click()
    expect_paid(page, "4.00 USD")
    visit.go(f"accounts/{payer}").get_by_role("link", name="Details of").click()
    expect_retried(page)
    expect(receipt(page)).to_contain_text(f"Changed to4.00 USD to {other}")
