"""Everyone can use the console: with a keyboard, a screen reader, a phone, in the dark."""

import re
from typing import Final

import pytest
from playwright.sync_api import Browser, Page, expect

from tests.browser.browsing import WAIT_MS, Visit
from tests.browser.views import NARROW, WIDE, check_view, expect_paid, form, search
from tests.browser.wallet import BrowsedWallet

pytestmark = [pytest.mark.browser, pytest.mark.server]

expect.set_options(timeout=WAIT_MS)
LABELS: Final = {"k" * 64: "v" * 300, "long": "yes"}


@pytest.fixture(scope="module")
def names(wallet: BrowsedWallet) -> tuple[str, str]:
    """Return a payer and a payee with the longest ids, after two transfers between partitions."""
    payer = wallet.open(wallet.id_in(0, "long-payer" + "x" * 48), "1000")
    payee = wallet.open(wallet.id_in(1, "long-payee" + "x" * 48))
    wallet.pay(payer, payee, "1.00", "long-transaction-" + "x" * 47, metadata=LABELS)
    wallet.change(payer, metadata=LABELS)
    wallet.reject(payer, payee, "123456789.00", "rejected")
    return payer, payee


@pytest.mark.parametrize(("scheme", "size"), [("light", WIDE), ("dark", NARROW)])
def test_every_view_is_accessible_and_never_wider_than_the_screen(
    browser: Browser,
    wallet: BrowsedWallet,
    names: tuple[str, str],
    scheme: str,
    size: dict[str, int],
) -> None:
    payer, _ = names
    visit = Visit(browser, wallet.url, color_scheme=scheme, viewport=size)
    ground = visit.go().evaluate("getComputedStyle(document.body).backgroundColor")
    assert (sum(map(int, re.findall(r"\d+", ground))) < 3 * 64) == (scheme == "dark")
    for address, text in {
        "": "Partition 1",
        "accounts": payer,
        f"accounts/{payer}": "\N{MINUS SIGN}1.00",
        "transfers": "Insufficient funds",
        f"transfers/{payer}/long-transaction-{'x' * 47}": "Payee credited",
        f"transfers/{payer}/rejected": "No money moved",
        f"refund/{payer}/long-transaction-{'x' * 47}": "1.00 USD left",
        f"new/{payer}": "available",
        "find/long=yes": "1.00 USD",
        f"totals/now/{payer}": "Net",
        "system": "intact, at",
    }.items():
        page = visit.go(address)
        expect(page.locator("main")).to_contain_text(text)
        for folded in page.locator("details.card > summary").all():
            folded.click()
        page.evaluate("scrollTo(0, 0)")  # the clicks may scroll a button half under the header
        check_view(page, size["width"], f"{scheme} {size} {address}")
    page.get_by_role("link", name="Accounts").click()
    page.get_by_role("button", name="Open an account").click()
    check_view(page, size["width"], f"{scheme} {size} dialog")
    visit.check()
    visit.context.close()


VISIBLE_TEXT: Final = """(cell) => {
  let visible = "";
  const texts = document.createTreeWalker(cell, NodeFilter.SHOW_TEXT);
  const edge = cell.getBoundingClientRect().right + 1;
  while (texts.nextNode()) {
    const text = texts.currentNode;
    const clip = Math.min(edge, text.parentElement.getBoundingClientRect().right + 1);
    for (let index = 0; index < text.length; index += 1) {
      const range = new Range();
      range.setStart(text, index);
      range.setEnd(text, index + 1);
      const { width, right } = range.getBoundingClientRect();
      if (width > 0) visible += right <= clip ? text.data[index] : "…";
    }
  }
  const id = cell.querySelector(".elided");
  const showsEnd = id && id.getBoundingClientRect().left + id.scrollWidth <= edge;
  if (showsEnd) visible += getComputedStyle(id, "::after").content.split('"')[1];
  return visible.replace(/…+/, "…");
}"""


@pytest.mark.parametrize("width", [1440, 390])
def test_ids_fit_where_there_is_room_and_long_ones_keep_both_ends(
    visit: Visit, wallet: BrowsedWallet, width: int
) -> None:
    payer = wallet.open("expenses:promo", "100")
    long_id = wallet.open(f"customer-{'0' * 48}@credit")
    wallet.pay(payer, long_id, "1.00", "promo-" + "0" * 58, "Promotion")
    wallet.pay(payer, wallet.open("ida"), "1.00", "promo-1", "Promotion")
    visit.page.set_viewport_size({"width": width, "height": 900})
    page = visit.go("find/Promotion")
    assert page.get_by_role("cell", name=payer).first.evaluate(VISIBLE_TEXT) == payer
    long_cell = page.get_by_role("cell", name=long_id)
    assert re.fullmatch("cus.*…credit", long_cell.evaluate(VISIBLE_TEXT))
    assert long_cell.inner_text().strip() == long_id
    for address, table in {f"accounts/{payer}": "Statement", "find/customer-0": "Accounts"}.items():
        cell = visit.go(address).get_by_role("table", name=table).get_by_role("cell", name=long_id)
        assert re.fullmatch("customer-0.*credit", cell.evaluate(VISIBLE_TEXT))


GAP_BEFORE_AMOUNT: Final = """(row) => {
  const amount = row.querySelector(".num:not(.wide)").getBoundingClientRect();
  return amount.left - row.querySelector(".with, .to").getBoundingClientRect().right;
}"""


def test_an_id_that_ends_in_digits_stays_apart_from_its_amount_on_a_phone(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    payer = wallet.open("digits-payer-7f3a9c1e2b139799", "1000")
    payee = wallet.open("digits-payee-5d41402abc4b2a76b9719d911017c592139800")
    wallet.pay(payer, payee, "955.00", "apart")
    visit.page.set_viewport_size({"width": 390, "height": 800})
    for address in ("find/apart", "find/digits-paye", f"accounts/{payer}"):
        row = visit.go(address).locator(".lines tr").filter(has_text=payee)
        assert row.evaluate(GAP_BEFORE_AMOUNT) >= 24, address


def test_a_transfer_is_made_with_the_keyboard_alone(visit: Visit, wallet: BrowsedWallet) -> None:
    payer, payee = wallet.open("keys-payer", "1000"), wallet.open("keys-payee")
    page = visit.go()
    page.keyboard.press("Tab")
    expect(page.get_by_role("link", name="Skip to the content")).to_be_focused()
    tab_to(page, "header a.button")
    page.keyboard.press("Enter")
    expect(form(page)).to_be_visible()
    tab_to(page, "form [name=from_account_id]")
    for text in (payer, payee, "2.50"):
        page.keyboard.type(text)
        page.keyboard.press("Tab")
    page.keyboard.press("Enter")
    expect_paid(page, "2.50 USD")
    tab_to(page, "main .who a")
    outline = page.locator(":focus").evaluate("node => getComputedStyle(node).outlineStyle")
    assert outline == "solid"
    page.keyboard.press("Enter")
    expect(page.get_by_role("heading", level=1)).to_contain_text(payer)


def tab_to(page: Page, selector: str) -> None:
    """Press Tab until an element has the focus."""
    for _ in range(60):
        if page.locator(selector).first.evaluate("node => node === document.activeElement"):
            return
        page.keyboard.press("Tab")
    pytest.fail(f"{selector} is not reached with Tab")


def test_a_phone_finds_an_account_looks_into_its_past_and_pays(
    browser: Browser, wallet: BrowsedWallet
) -> None:
    payer, payee = wallet.open("phone-payer", "1000"), wallet.open("phone-payee")
    wallet.pay(payer, payee, "1.00", "phone-1")
    visit = Visit(browser, wallet.url, viewport={"width": 390, "height": 800}, has_touch=True)
    page = visit.go("accounts")
    search(page, "phone-pay")
    page.get_by_role("link", name=payer).tap()
    expect(page.get_by_role("table", name="Statement")).to_contain_text(payee)
    page.locator("time-chart .u-over").tap()
    expect(page.locator(".readout")).to_contain_text("USD")
    page.get_by_role("link", name="Send from here").tap()
    expect(form(page).get_by_label("From")).to_have_value(payer)
    form(page).get_by_label("To", exact=True).fill(payee)
    form(page).get_by_label("Amount").fill("2.00")
    form(page).get_by_role("button", name="Send").tap()
    expect_paid(page, "2.00 USD")
    visit.check()
    visit.context.close()


def test_a_finger_opens_the_transfer_that_it_touches(
    browser: Browser, wallet: BrowsedWallet
) -> None:
    """No row moves away while it is touched."""
    payer, payee = wallet.open("finger-payer", "1000"), wallet.open("finger-payee")
    for number in range(3):
        wallet.pay(payer, payee, "1.00", f"finger-{number}")
    visit = Visit(browser, wallet.url, viewport={"width": 390, "height": 800}, has_touch=True)
    page = visit.go(f"accounts/{payer}")
    rows = page.get_by_role("table", name="Statement").locator("tbody tr")
    rows.filter(has_text="finger-1").tap(position={"x": 150, "y": 5})
    expect(page.get_by_role("region", name="Receipt")).to_contain_text("finger-1")
    visit.check()
    visit.context.close()
