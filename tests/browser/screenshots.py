"""Takes the pictures of the console that the documents show: `make screenshots`.

They show a wallet of their own under a little load.
"""

import random
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import Final
from urllib.error import HTTPError

from playwright.sync_api import Browser, Page, expect

from tests.browser.browsing import Visit, chromium
from tests.browser.views import expect_paid, search, send, unfold_details
from tests.browser.wallet import BrowsedWallet, browsed_wallet

FOLDER: Final = Path(__file__).parents[2] / "docs" / "images"
BYTES_MAX: Final = 200_000
LOADED_MS: Final = 70_000
"""Time of load before the pictures are taken, so that the charts show something."""

PEOPLE: Final = (
    *("amelia-hart", "noah-bennett", "samir-nasser", "yuna-park", "chloe-dubois", "pedro-silva"),
    *("aisha-bello", "lucia-moreno", "david-cohen", "emma-wilson", "market-42", "bakery-7"),
)
REFERENCES: Final = ("Lunch", "Rent", "Tickets", "Coffee", "Order 4711", "")


@contextmanager
def load(wallet: BrowsedWallet) -> Iterator[None]:
    """Make transfers between people. Some are rejected for insufficient funds."""
    is_over = threading.Event()
    drawn = random.Random(42)  # amounts in a picture

    def pay() -> None:
        for number in count(1):
            if is_over.wait(drawn.expovariate(20)):
                return
            payer, payee = drawn.sample(PEOPLE, 2)
            amount = drawn.uniform(2, 90) * (100 if drawn.random() < 0.04 else 1)
            reference, labels = drawn.choice(REFERENCES), {"via": drawn.choice(("app", "card"))}
            try:
                wallet.pay(
                    payer, payee, f"{amount:.2f}", f"order-{number}", reference, metadata=labels
                )
            except HTTPError as rejection:
                rejection.close()

    paying = threading.Thread(target=pay)
    paying.start()
    try:
        yield
    finally:
        is_over.set()
        paying.join()


def take(page: Page, name: str) -> None:
    """Save a picture of the window as PNG."""
    path = FOLDER / f"{name}.png"
    page.screenshot(path=path)
    size = path.stat().st_size
    assert size <= BYTES_MAX, f"{path} has {size} bytes"
    sys.stdout.write(f"{path.name}: {size} bytes\n")


def take_all(wallet: BrowsedWallet, browser: Browser) -> None:
    wallet.open("bank", "1000000")
    for number, name in enumerate(PEOPLE):
        wallet.open(name)
        wallet.pay("bank", name, f"{500 + 77 * number}.00", f"salary-{number}", "Salary")
    wallet.change("amelia-hart", metadata={"customer": "c-1042", "tier": "gold"})
    desk = Visit(browser, wallet.url, viewport={"width": 1100, "height": 860})
    page = desk.go()
    with load(wallet):
        page.wait_for_timeout(LOADED_MS)
        take(page, "console-overview")
        desk.go("accounts/amelia-hart")
        page.locator("time-chart .u-over").hover(position={"x": 400, "y": 60})
        take(page, "console-accounts")
    page.set_viewport_size({"width": 1100, "height": 420})
    search(page, "via=card")
    expect(page.get_by_role("table")).to_be_visible()
    take(page, "console-search")
    payer = wallet.open(wallet.id_in(0, "anna"), "1000")
    payee = wallet.open(wallet.id_in(1, "ben"))
    for _ in range(3):  # the first one meets processes that have rested
        send(page, payer, payee, "12.30")
        expect_paid(page, "12.30 USD")
    unfold_details(page)
    expect(page.locator(".bars")).to_have_count(2)
    page.set_viewport_size({"width": 1100, "height": 700})
    take(page, "console-transfer")


def main() -> None:
    FOLDER.mkdir(exist_ok=True)
    with (
        tempfile.TemporaryDirectory() as folder,
        browsed_wallet(Path(folder)) as wallet,
        chromium() as browser,
    ):
        take_all(wallet, browser)


if __name__ == "__main__":
    main()
