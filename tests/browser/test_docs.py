"""Users read the API reference at /docs, and try requests there."""

import pytest
from playwright.sync_api import Browser, Page, expect

from tests.browser.browsing import WAIT_MS, Visit
from tests.browser.wallet import BrowsedWallet

pytestmark = [pytest.mark.browser, pytest.mark.server]

expect.set_options(timeout=WAIT_MS)


def width(page: Page) -> int:
    """Return the width that the page needs, in pixels."""
    found: int = page.evaluate("document.documentElement.scrollWidth")
    return found


def test_the_reference_opens_on_transfers_and_an_endpoint_is_tried_on_a_phone(
    browser: Browser, wallet: BrowsedWallet
) -> None:
    visit = Visit(browser, wallet.url, viewport={"width": 390, "height": 844})
    page = visit.page
    page.goto("/docs")
    expect(page.get_by_role("heading", name="Transfers", exact=True)).to_be_in_viewport()
    page.get_by_role("link", name="open the accounts").click()
    call = page.get_by_role("region", name="Open an account")
    expect(call).to_contain_text(f"curl {wallet.url}/wallet/accounts/bank")
    page.get_by_role("tab", name="Python").click()
    expect(call).to_contain_text("requests.put(")
    assert width(page) == 390
    call.get_by_role("button", name="Test Request").click()
    tried = page.get_by_role("dialog")
    tried.get_by_role("button", name="Send put request").click()
    expect(tried).to_contain_text("201 Created")
    expect(tried).to_contain_text('"account_id": "bank"')
    assert width(page) == 390
    visit.check()
    visit.context.close()


def test_without_javascript_the_page_says_where_to_read_on(
    browser: Browser, wallet: BrowsedWallet
) -> None:
    visit = Visit(browser, wallet.url, java_script_enabled=False)
    visit.page.goto("/docs")
    visit.page.get_by_role("link", name="/docs/errors").click()
    expect(visit.page.locator("#insufficient_funds")).to_be_visible()
    visit.check()
    visit.context.close()
