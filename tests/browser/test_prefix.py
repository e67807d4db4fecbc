"""The console and the API reference work under a path prefix, behind the documented nginx."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from playwright.sync_api import Browser, expect

from tests.browser.browsing import WAIT_MS, Visit
from tests.browser.wallet import BrowsedWallet
from tests.nginx.server import Nginx, run_nginx

pytestmark = [pytest.mark.browser, pytest.mark.server]

expect.set_options(timeout=WAIT_MS)


@pytest.fixture
def nginx(wallet: BrowsedWallet, tmp_path: Path) -> Iterator[Nginx]:
    with run_nginx(tmp_path, wallet.url) as nginx:
        yield nginx


@pytest.fixture
def visit(browser: Browser, nginx: Nginx) -> Iterator[Visit]:
    visit = Visit(browser, nginx.url, ignore_https_errors=True)
    yield visit
    visit.context.close()


def test_a_balance_is_live_and_its_statement_downloads(visit: Visit, wallet: BrowsedWallet) -> None:
    payer = wallet.open("prefix-payer", "10")
    payee = wallet.open("prefix-payee")
    page = visit.page
    page.goto(f"{visit.url}#/accounts/{payee}")
    balance = page.get_by_role("region", name="Balance now")
    expect(balance).to_contain_text("0.00 USD")
    wallet.pay(payer, payee, "2.50", "prefix-1")
    expect(balance).to_contain_text("2.50 USD")
    page.get_by_role("button", name="Download statement").click()
    with page.expect_download() as started:
        page.get_by_role("button", name="Download CSV").click()
    assert "prefix-1" in started.value.path().read_text()
    visit.check()


def test_the_reference_and_its_links_have_the_prefix(visit: Visit) -> None:
    page = visit.page
    page.goto(f"{visit.url}/docs/errors")
    page.get_by_role("link", name="Wallet API").click()
    call = page.get_by_role("region", name="Transfer an amount from one account to another")
    expect(call).to_contain_text(f"curl {visit.url}/wallet/transfer")
    link = page.get_by_role("link", name="code", exact=True)
    expect(link).to_have_attribute("href", f"{visit.url}/docs/errors")
    visit.check()


def test_an_unsettled_transfer_is_not_offered_to_a_wallet_under_another_prefix(
    visit: Visit, nginx: Nginx, wallet: BrowsedWallet
) -> None:
    page = visit.page
    visit.context.route("**/wallet/transfer", lambda route: route.abort())
    page.goto(f"{nginx.defaults_url}/#/new")
    page.get_by_label("From").fill(wallet.open("staging-payer", "10"))
    page.get_by_label("To", exact=True).fill(wallet.open("staging-payee"))
    page.get_by_label("Amount").fill("1")
    with page.expect_request("**/defaults/wallet/transfer"):
        page.get_by_role("button", name="Send").click()
    tab = visit.context.new_page()
    tab.goto(f"{nginx.small_url}/#/new")
    expect(tab.get_by_label("Amount")).to_be_visible()
    assert tab.evaluate("location.hash") == "#/new"
    tab.goto(f"{nginx.defaults_url}/#/new")
    tab.wait_for_url("**/defaults/console#/transfers/**")
