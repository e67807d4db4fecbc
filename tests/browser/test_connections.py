"""The console shows the true state of its connections, and a hidden tab has none."""

from collections.abc import Iterator
from contextlib import contextmanager, suppress

import pytest
from playwright.sync_api import Browser, Page, WebSocketRoute, expect

from tests.browser.browsing import WAIT_MS, Visit
from tests.browser.views import expect_balance, expect_paid, send, statement
from tests.browser.wallet import BrowsedWallet

pytestmark = [pytest.mark.browser, pytest.mark.server]

expect.set_options(timeout=WAIT_MS)

LOST = "Connection lost; reconnecting"
TABS_MAX = 6
"""Chromium's limit on concurrent requests per host across all tabs, including streams."""


def expect_account(page: Page, balance: str, *, is_live: bool) -> None:
    expect_balance(page, balance)
    now = page.get_by_role("region", name="Balance now")
    expect(now).to_contain_text("live" if is_live else "last known")


def look(page: Page, state: str) -> None:
    """Tell the page that it is `visible` or `hidden`. A headless browser never hides a tab."""
    page.evaluate(
        """state => {
            const seen = { configurable: true, get: () => state };
            Object.defineProperty(document, "visibilityState", seen);
            document.dispatchEvent(new Event("visibilitychange"));
        }""",
        state,
    )


class Silenced:
    """The WebSockets of a page. They deliver no message while `is_silent`."""

    def __init__(self, page: Page) -> None:
        self.is_silent = False
        page.route_web_socket("**/wallet/subscribe", self._join)

    def _join(self, client: WebSocketRoute) -> None:
        if self.is_silent:
            return
        server = client.connect_to_server()
        server.on_message(lambda message: None if self.is_silent else client.send(message))


def test_a_paused_proxy_is_shown_as_a_lost_connection(visit: Visit, wallet: BrowsedWallet) -> None:
    payer, payee = wallet.open("still-payer", "1000"), wallet.open("still-payee")
    visit.expected = "net::ERR_"
    page = visit.go(f"accounts/{payee}")
    expect_account(page, "0.00 USD", is_live=True)
    with wallet.no_proxy():
        expect(page.locator("#connection")).to_have_text(LOST)
        expect_account(page, "0.00 USD", is_live=False)
    wallet.pay(payer, payee, "3.00", "still-1")
    expect(page.locator("#connection")).to_have_text("Connected")
    expect_account(page, "3.00 USD", is_live=True)


def test_an_account_without_a_live_state_is_shown_as_last_known(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    """A subscription gets no first state while NATS has no quorum."""
    payer, payee = wallet.open("stale-payer", "1000"), wallet.open("stale-payee")
    wallet.pay(payer, payee, "3.00", "stale-1")
    page = visit.go()
    Silenced(page).is_silent = True
    page.goto(f"/console#/accounts/{payee}")
    page.reload()
    expect_account(page, "3.00 USD", is_live=False)
    expect(statement(page)).to_contain_text(["stale-1"])


def test_a_lost_connection_reconnects_with_what_was_missed(
    browser: Browser, wallet: BrowsedWallet
) -> None:
    """The page may report errors about the killed proxy, and no others."""
    payer, payee = wallet.open("lost-payer", "1000"), wallet.open("lost-payee")
    visit = Visit(browser, wallet.url)
    visit.expected = "net::ERR_"
    page = visit.go(f"accounts/{payee}")
    expect_balance(page, "0.00 USD")
    visit.context.set_offline(offline=True)
    wallet.stack.kill("proxy")
    expect(page.locator("#connection")).to_have_text(LOST)
    pay_with_retries(wallet, payer, payee)
    visit.context.set_offline(offline=False)
    expect(page.locator("#connection")).to_have_text("Connected")
    expect_account(page, "5.00 USD", is_live=True)
    visit.check()
    visit.context.close()


def pay_with_retries(wallet: BrowsedWallet, payer: str, payee: str) -> None:
    """Make one transfer, and retry it until the proxy is back."""
    while True:
        with suppress(OSError):
            wallet.pay(payer, payee, "5.00", "while-away")
            return


def test_a_balance_without_messages_is_not_shown_as_live(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    """The status still arrives. The missed changes come later."""
    payer, payee = wallet.open("mute-payer", "1000"), wallet.open("mute-payee")
    sockets = Silenced(visit.page)
    page = visit.go(f"accounts/{payee}")
    expect_account(page, "0.00 USD", is_live=True)
    sockets.is_silent = True
    wallet.pay(payer, payee, "1.00", "mute-1")
    expect(page.locator("#connection")).to_have_text(LOST)
    expect_account(page, "0.00 USD", is_live=False)
    sockets.is_silent = False
    expect_account(page, "1.00 USD", is_live=True)
    expect(page.locator("#connection")).to_have_text("Connected")
    expect(statement(page)).to_contain_text(["mute-1"])


def test_a_full_proxy_is_tried_again(visit: Visit, wallet: BrowsedWallet) -> None:
    errors = ['{"type": "error", "code": "too_many_subscriptions"}']

    def join(client: WebSocketRoute) -> None:
        if errors:
            error = errors.pop()
            client.on_message(lambda _: client.send(error))
        else:
            client.connect_to_server()

    visit.page.route_web_socket("**/wallet/subscribe", join)
    page = visit.go(f"accounts/{wallet.open('crowded')}")
    expect_account(page, "0.00 USD", is_live=True)
    assert not errors


def test_a_connection_on_which_nothing_changes_is_kept(visit: Visit, wallet: BrowsedWallet) -> None:
    account_id = wallet.open("quiet")
    connections: list[str] = []
    pongs: list[str | bytes] = []
    visit.page.on("websocket", lambda socket: connections.append(socket.url))
    visit.page.on(
        "websocket",
        lambda socket: socket.on(
            "framereceived", lambda text: pongs.append(text) if "pong" in str(text) else None
        ),
    )
    page = visit.go(f"accounts/{account_id}")
    expect_account(page, "0.00 USD", is_live=True)
    while len(pongs) < 4:  # longer than silence may last
        page.wait_for_timeout(100)
    assert len(connections) == 1
    expect_account(page, "0.00 USD", is_live=True)


def test_a_hidden_tab_sends_no_requests_and_catches_up_when_shown(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    payer, payee = wallet.open("hidden-payer", "1000"), wallet.open("hidden-payee")
    page = visit.page
    with page.expect_websocket() as opened:
        visit.go(f"accounts/{payee}")
    expect_account(page, "0.00 USD", is_live=True)
    expect(page.get_by_role("region", name="Statement")).to_contain_text("No entries yet")
    page.wait_for_load_state()
    with opened.value.expect_event("close"):
        look(page, "hidden")
    with makes_no_requests(page):
        wallet.pay(payer, payee, "1.00", "hidden-1")
        wallet.pay(payer, payee, "2.00", "hidden-2")
        expect(page.locator("#connection")).to_have_text("Paused while this tab is hidden")
        expect_account(page, "0.00 USD", is_live=False)
    look(page, "visible")
    expect_account(page, "3.00 USD", is_live=True)
    expect(page.locator("#connection")).to_have_text("Connected")
    expect(statement(page)).to_contain_text(["hidden-2", "hidden-1"])


@contextmanager
def makes_no_requests(page: Page) -> Iterator[None]:
    """Check that the page begins no request and no connection during the block."""
    begun: list[str] = []
    note = lambda each: begun.append(each.url)  # noqa: E731  # the same one is taken off again
    page.on("request", note)
    page.on("websocket", note)
    yield
    page.remove_listener("request", note)
    page.remove_listener("websocket", note)
    assert begun == []


def test_hidden_tabs_take_no_request_from_the_visible_one(
    browser: Browser, wallet: BrowsedWallet
) -> None:
    payer, payee = wallet.open("tabs-payer", "1000"), wallet.open("tabs-payee")
    visit = Visit(browser, wallet.url)
    for _ in range(TABS_MAX):
        tab = visit.context.new_page()
        tab.goto(f"/console#/accounts/{payee}")
        expect_account(tab, "0.00 USD", is_live=True)
        look(tab, "hidden")
    page = visit.go()
    send(page, payer, payee, "1.00")
    expect_paid(page, "1.00 USD")
    look(page, "hidden")
    look(tab, "visible")
    expect_account(tab, "1.00 USD", is_live=True)
    visit.check()
    visit.context.close()


def test_a_second_visit_fetches_no_file_again(browser: Browser, wallet: BrowsedWallet) -> None:
    """On a slow link, every file would cost at least one round trip."""
    visit = Visit(browser, wallet.url)
    visit.go()
    page = visit.context.new_page()
    page.goto("/console")
    expect(page.get_by_role("heading", level=1)).to_contain_text("Working normally")
    fetched = page.evaluate(
        """() => performance.getEntriesByType("resource").filter(each => each.transferSize > 0)
            .map(each => new URL(each.name).pathname)"""
    )
    assert [path for path in fetched if path.startswith("/console")] == []
    visit.check()
    visit.context.close()
