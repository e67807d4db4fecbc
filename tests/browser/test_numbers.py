"""Even the largest amounts are legible, in a test wallet that says what it is."""

from collections.abc import Iterator
from typing import Final

import pytest
from playwright.sync_api import Browser, expect

from tests.browser.browsing import WAIT_MS, Visit
from tests.browser.views import NARROW, WIDE, check_view, statement
from tests.browser.wallet import BrowsedWallet
from tests.system.embedded_stack import Stack

pytestmark = [pytest.mark.browser, pytest.mark.server, pytest.mark.xdist_group("numbers")]

expect.set_options(timeout=WAIT_MS)
LARGE: Final = "92233720368000000.07"
SHOWN: Final = "92,233,720,368,00"
NOTE: Final = "second attempt, after the customer's card was declined in order 4711.00"

BROKEN_AMOUNTS: Final = r"""() => {
  const broken = [];
  const texts = document.createTreeWalker(document.querySelector("main"), NodeFilter.SHOW_TEXT);
  while (texts.nextNode()) {
    const text = texts.currentNode;
    for (const { 0: amount, index } of text.data.matchAll(/[+\u2212]?[\d,]+\.\d\d(?!\d)/g)) {
      const range = new Range();
      range.setStart(text, index);
      range.setEnd(text, index + amount.length);
      const lines = [...range.getClientRects()];
      const box = text.parentElement.closest("td, .total, .card").getBoundingClientRect();
      const isCut = lines.some((line) => line.left < box.left - 1 || line.right > box.right + 1);
      if (lines.length > 1 || isCut) broken.push(amount);
    }
  }
  return broken;
}"""

RECORD_LABELS: Final = """
  const { fillText } = CanvasRenderingContext2D.prototype;
  window.labelFits = {};
  CanvasRenderingContext2D.prototype.fillText = function (text, x, y) {
    const right = x + this.measureText(text).actualBoundingBoxRight;
    if (this.canvas.closest("time-chart")) labelFits[text] = right <= this.canvas.width;
    fillText.call(this, text, x, y);
  };
"""


@pytest.fixture(scope="module")
def rich(tmp_path_factory: pytest.TempPathFactory) -> Iterator[BrowsedWallet]:
    """A test wallet of its own, because its amounts would dominate the totals of other tests."""
    stack = Stack(tmp_path_factory.mktemp("numbers") / "wallet")
    try:
        wallet = BrowsedWallet(stack.start("--test-clock=2024-01-31T10:00:00Z"))
        wallet.open("bank", "unlimited")
        wallet.open("whale")
        wallet.pay("bank", "whale", LARGE, "large")
        wallet.send("PUT", "/wallet/accounts/whale/holds/all", {"amount": LARGE})
        wallet.open("shop", "1000")
        wallet.pay("shop", wallet.open("ann"), "1000.00", "noted", metadata={"note": NOTE})
        yield wallet
    finally:
        stack.end()


@pytest.mark.parametrize("size", [WIDE, NARROW])
def test_no_amount_or_axis_label_wraps_or_is_cut_off(
    browser: Browser, rich: BrowsedWallet, size: dict[str, int]
) -> None:
    visit = Visit(browser, rich.url, viewport=size)
    visit.context.add_init_script(RECORD_LABELS)
    for address, selector in {
        "accounts/bank": ".statement",
        "accounts/whale": ".holds",
        "accounts": ".accounts",
        "transfers/bank/large": ".total",
        "find/large": ".transfers",
        "totals": ".totals",
    }.items():
        page = visit.go(address)
        expect(page.locator(selector)).to_contain_text(SHOWN)
        assert page.evaluate(BROKEN_AMOUNTS) == [], address
    check_view(page, size["width"], "totals")

    visit.go("accounts/shop")
    expect(statement(page).get_by_text(NOTE)).to_be_visible()
    assert page.evaluate(BROKEN_AMOUNTS) == []  # the note ends with one
    page.wait_for_function("() => '\N{MINUS SIGN}1,000' in labelFits")
    assert [label for label, fits in page.evaluate("labelFits").items() if not fits] == []
    visit.check()
    visit.context.close()


def test_a_test_wallet_and_an_unlimited_account_are_named(
    browser: Browser, rich: BrowsedWallet
) -> None:
    visit = Visit(browser, rich.url, timezone_id="UTC")
    page = visit.go("accounts")
    expect(page.get_by_role("complementary", name="Test wallet")).to_contain_text("31 Jan 2024")
    page.get_by_role("button", name="Open an account").click()
    page.get_by_label("Account id").fill("mint")
    page.get_by_label("Overdraft limit").fill("unlimited")
    page.get_by_role("button", name="Open", exact=True).click()
    facts = page.get_by_role("region", name="Balance now").locator("dd")
    expect(facts).to_have_text(["Unlimited", "0.00", "Unlimited"])
    page.get_by_role("button", name="Change account").click()
    expect(page.get_by_label("Overdraft limit")).to_have_value("unlimited")
    visit.check()
    visit.context.close()
