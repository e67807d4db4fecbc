"""Takes the documents' pictures of the console and the example app: `make screenshots`.

Both use the font Inter if it is installed, as by Debian's package fonts-inter.
"""

import sys
import tempfile
from base64 import b64encode
from pathlib import Path
from typing import Final

from playwright.sync_api import Browser, Page, expect

from tests.browser.browsing import Visit, chromium
from tests.browser.views import expect_paid, search, send, unfold_details
from tests.browser.wallet_app import App, Customer, running_app
from tests.system.demo import Demo, running_demo

FOLDER: Final = Path(__file__).parents[2] / "docs" / "images"
BYTES_MAX: Final = 200_000
KILL_EVERY_S: Final = 30
RECOVERED_MS: Final = 23_000
"""Time from the first failover to the pictures, whose charts then show the next payroll too."""
PHONES: Final = """<style>
body { display: flex; justify-content: center; gap: 56px; margin: 36px; background: #e4e1fb }
img { border: 10px solid #15172b; border-radius: 44px }
</style>"""


def take(page: Page, name: str) -> None:
    """Save a picture of the window as PNG."""
    path = FOLDER / f"{name}.png"
    page.screenshot(path=path)
    size = path.stat().st_size
    assert size <= BYTES_MAX, f"{path} has {size} bytes"
    sys.stdout.write(f"{path.name}: {size} bytes\n")


def take_console(demo: Demo, browser: Browser) -> None:
    url, timeline = demo.read_until(r"try-confirm-cancel +(\S+)/console#/(\S+)").groups()
    desk = Visit(browser, url, viewport={"width": 1100, "height": 900})
    page = desk.go()
    demo.read_until("Recovered")
    page.wait_for_timeout(RECOVERED_MS)
    take(page, "console-overview")
    desk.go("accounts/alice")
    page.locator("time-chart .u-over").hover(position={"x": 400, "y": 60})
    take(page, "console-accounts")
    page.mouse.move(0, 0)
    page.set_viewport_size({"width": 1100, "height": 420})
    search(page, "via=app")
    expect(page.get_by_role("table")).to_be_visible()
    take(page, "console-search")
    send(page, "bank", "alice", "12.30", "tcc")
    expect_paid(page, "12.30 USD")
    unfold_details(page)
    expect(page.locator(".bars")).to_have_count(2)
    page.set_viewport_size({"width": 1100, "height": 780})
    take(page, "console-transfer")
    page.set_viewport_size({"width": 1100, "height": 700})
    desk.go(timeline)
    expect(page.locator(".bars")).to_be_visible()
    take(page, "console-timeline")
    desk.check()


def take_app(app: App, browser: Browser) -> None:
    """Show two phones side by side, just after one has paid the other."""
    mina = Customer(browser, app.url, "Mina")
    joon = Customer(browser, app.url, "Joon")
    mina.top_up("400")
    joon.top_up("150")
    joon.send(mina, "64", "Concert tickets")
    mina.expect_balance("$464.00")
    mina.withdraw("120")
    joon.withdraw("30")
    mina.send(joon, "4.80", "Coffee")
    mina.send(joon, "24.50", "Dinner. Thank you!")
    mina.expect_notice("Done")
    html = PHONES
    for customer in (mina, joon):
        customer.page.reload()
        customer.expect_connection("Live")
        html += (
            f'<img src="data:image/png;base64,{b64encode(customer.page.screenshot()).decode()}">'
        )
        customer.context.close()
    page = browser.new_page(viewport={"width": 1300, "height": 936})
    page.set_content(html)
    take(page, "app")


def main() -> None:
    with tempfile.TemporaryDirectory() as folder, chromium() as browser:
        with running_app(Path(folder)) as app:
            take_app(app, browser)
        with running_demo(Path(folder), f"--kill-every={KILL_EVERY_S}") as demo:
            take_console(demo, browser)


if __name__ == "__main__":
    main()
