"""The console shows and offers only what the current key or token allows."""

import re
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from playwright.sync_api import Browser, Page, Route, expect

from ewallet_client import WalletClient
from tests.browser.browsing import WAIT_MS, Visit
from tests.browser.views import (
    NARROW,
    check_view,
    expect_balance,
    expect_paid,
    form,
    receipt,
    send,
    sign_in,
)
from tests.nginx.server import run_nginx
from tests.proxy.access.issuer import ALL, AUDIENCE, NAME, Issuer
from tests.support.certificates import make_certificate
from tests.system.commands import ewallet
from tests.system.embedded_stack import Stack

pytestmark = [pytest.mark.browser, pytest.mark.server, pytest.mark.xdist_group("rights")]
expect.set_options(timeout=WAIT_MS)


@pytest.fixture(scope="module")
def issuer(tmp_path_factory: pytest.TempPathFactory) -> Issuer:
    return Issuer(tmp_path_factory.mktemp("issuer"))


def trusting(issuer: Issuer, folder: Path) -> Stack:
    stack = Stack(folder / "wallet", EWALLET_AUTH="1", EWALLET_JWT_KEYS=str(issuer.jwks))
    return stack.configure(EWALLET_JWT_ISSUER=NAME, EWALLET_JWT_AUDIENCE=AUDIENCE)


@pytest.fixture(scope="module")
def stack(issuer: Issuer, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stack]:
    stack = trusting(issuer, tmp_path_factory.mktemp("rights"))
    try:
        yield stack.start()
        stack.stop()
    finally:
        stack.end()


def token(issuer: Issuer, name: str, scopes: str = ALL) -> str:
    return issuer.token(sub=name, scope=scopes, exp=time.time() + 3_600)


@pytest.fixture
def office(stack: Stack, issuer: Issuer) -> Iterator[WalletClient]:
    """A client with all scopes, which owns the account `bank`."""
    with WalletClient(stack.url, key=token(issuer, "office")) as client:
        client.open_account("bank", "USD", overdraft_limit="unlimited")
        yield client


@pytest.fixture
def visit(browser: Browser, stack: Stack) -> Iterator[Visit]:
    visit = Visit(browser, stack.url)
    visit.expected = "status of 4"
    with visit.context:
        yield visit
        visit.check()


def customer(office: WalletClient, name: str, amount: str) -> str:
    office.open_account(name, "USD", owner=f"{NAME}#{name}")
    office.transfer("bank", name, amount, "USD", f"fund-{name}")
    return name


def enter(visit: Visit, address: str, key: str) -> Page:
    visit.page.goto(f"{visit.url}/console#/{address}")
    sign_in(visit.page, key)
    expect(visit.page.get_by_role("dialog", name="Sign in")).to_be_hidden()
    return visit.page


def test_a_revoked_key_leaves_nothing_on_the_page(
    visit: Visit, stack: Stack, issuer: Issuer, office: WalletClient
) -> None:
    secret = customer(office, "secret-saver", "731.00")
    data = ("--data-dir", stack.data)
    key = ewallet("keys", "create", "auditor", *data, "--scope=read", "--scope=every-account")
    page = enter(visit, "accounts", key.strip())
    expect(page.get_by_role("table", name="Accounts")).to_contain_text("731.00")
    page.get_by_label("Search").fill("secret")
    expect(page.locator("#known-accounts")).to_contain_text("731.00")
    (line,) = (each for each in ewallet("keys", "list", *data).splitlines() if "auditor" in each)
    ewallet("keys", "revoke", line.split()[0], *data)
    expect(page.get_by_role("dialog", name="Sign in")).to_contain_text("no longer accepts your key")
    assert not re.search(f"{secret}|731", page.content())
    sign_in(page, token(issuer, "newcomer", "read"))
    expect(page.get_by_role("main")).to_contain_text("There are no accounts yet.")


def test_signing_out_and_in_reaches_every_tab(
    visit: Visit, issuer: Issuer, office: WalletClient
) -> None:
    name = customer(office, "two-tabs", "41.00")
    first = enter(visit, "accounts", token(issuer, name, "read"))
    second = visit.context.new_page()
    with second.expect_websocket() as opened:
        second.goto(f"/console#/accounts/{name}")
    expect_balance(second, "41.00 USD")
    with opened.value.expect_event("close"):
        first.get_by_role("button", name="Sign out").click()
    expect(second.get_by_role("dialog")).to_contain_text("You signed out in another tab.")
    for page in (first, second):
        expect(page.locator("main")).to_have_text("")
    sign_in(first, token(issuer, name, "read"))
    expect_balance(second, "41.00 USD")


def test_a_list_stays_current_without_the_scope_monitor(
    visit: Visit, issuer: Issuer, office: WalletClient
) -> None:
    name = customer(office, "unmonitored", "1.00")
    page = enter(visit, "accounts", token(issuer, name, "read"))
    table = page.get_by_role("table", name="Accounts")
    expect(table).to_contain_text("1.00 USD")
    office.transfer("bank", name, "2.00", "USD", "by-itself")
    expect(table).to_contain_text("3.00 USD")
    page.route("**/session", lambda route: route.fulfill(status=429, json={}))
    expect(page.locator("#connection")).to_have_text("Connection lost; reconnecting")
    office.transfer("bank", name, "4.00", "USD", "by-a-click")
    page.get_by_role("link", name="Accounts").click()
    expect(table).to_contain_text("7.00 USD")


def test_a_payee_is_offered_only_what_is_left_to_refund(
    visit: Visit, issuer: Issuer, office: WalletClient
) -> None:
    buyer, shop = customer(office, "left-buyer", "50.00"), customer(office, "left-shop", "9.00")
    for order, refunded in (("order-1", "15.00"), ("order-2", "1.00")):
        office.transfer(buyer, shop, "20.00", "USD", order)
        original: Any = {"from_account_id": buyer, "transaction_id": order}
        office.transfer(shop, buyer, refunded, "USD", f"back-{order}", refund_of=original)
    page = enter(visit, f"accounts/{shop}", token(issuer, shop, "read refund"))
    page.get_by_role("link", name="Receipt of order-1").click()
    expect(receipt(page)).to_contain_text("Refunded15.00 USD")
    receipt(page).get_by_role("link", name="Refund").click()
    expect(page.get_by_label("Amount")).to_have_value("5.00")
    page.get_by_role("button", name="Refund").click()
    expect_paid(page, "5.00 USD")
    page.go_back()
    expect(receipt(page)).to_contain_text("Refunded20.00 USD, in full")
    expect(receipt(page).get_by_role("link", name="Refund")).to_have_count(0)


def test_a_key_gets_no_form_that_it_could_not_send(
    visit: Visit, issuer: Issuer, office: WalletClient
) -> None:
    name = customer(office, "limited", "9.00")
    office.transfer(name, "bank", "1.00", "USD", "fee")
    office.place_hold(name, "ride", "2.00")
    page = enter(visit, f"accounts/{name}", token(issuer, name, "read"))
    main = page.get_by_role("main")
    expect(page.get_by_role("table", name="Open holds")).to_contain_text("ride")
    expect(main.get_by_role("button", name=re.compile("Void|Place"))).to_have_count(0)
    for address, scopes in (("new", "transfer"), (f"refund/{name}/fee", "refund or transfer")):
        page.goto(f"/console#/{address}")
        expect(main).to_contain_text(f"This needs the scope {scopes}, which your key lacks.")
    page.set_viewport_size(NARROW)  # type: ignore[arg-type]
    check_view(page, NARROW["width"], "the long name of a token")
    page.get_by_role("button", name="Sign out").click()
    sign_in(page, token(issuer, name, "read transfer"))
    expect(main).to_contain_text("Only the owner of bank can refund fee.")
    page.goto("/console#/new/bank")
    expect(form(page)).to_contain_text("Your key can pay from no account with this id.")
    page.goto(f"/console#/capture/{name}/ride")
    expect(main).to_contain_text("The account's owner can't end it")
    expect(main.get_by_role("button")).to_have_count(0)


def test_the_page_says_why_the_wallet_shuts_it_out_and_that_a_restore_is_unfinished(
    visit: Visit,
) -> None:
    """The responses of a restored wallet, and of one that serves another user, are replaced."""
    visit.expected = "status of"
    page = visit.page

    def expect_notice(status: int, body: dict[str, object], text: str) -> None:
        page.route("**/session", lambda route: route.fulfill(status=status, json=body))
        page.goto("/console")
        expect(page.get_by_role("complementary", name="Notice")).to_contain_text(text)
        expect(page.get_by_role("dialog")).to_be_hidden()

    expect_notice(403, {"code": "local_user_only", "detail": "One user."}, "One user.")
    expect_notice(503, {"code": "restore_unfinished", "detail": "No tokens."}, "No tokens.")
    session: dict[str, object] = {"name": "ann", "scopes": ["refund"], "restore": "unfinished"}
    expect_notice(200, session, "its latest payments may still be missing")
    expect_notice(200, session | {"is_rehearsal": True}, "accepts no payments")


def pay_with_a_token(browser: Browser, url: str, issuer: Issuer, name: str) -> None:
    """Sign in over HTTPS, pay, see a live balance, and be locked out when the token expires."""
    visit = Visit(browser, url, ignore_https_errors=True)
    visit.expected = "status of 401"
    key = token(issuer, name)
    with visit.context:
        page = enter(visit, "accounts", key)
        (cookie,) = visit.context.cookies()
        assert (cookie["secure"], cookie["httpOnly"]) == (True, True)
        payer, payee = f"{name}-payer", f"{name}-payee"
        for account_id in (payer, payee):
            settings = {"currency": "USD", "overdraft_limit": "10"}
            headers = {"Authorization": f"Bearer {key}"}
            page.request.put(f"{url}/wallet/accounts/{account_id}", data=settings, headers=headers)
        watcher = visit.context.new_page()
        watcher.goto(f"{url}/console#/accounts/{payee}")
        expect(watcher.get_by_role("region", name="Balance now")).to_contain_text("live")
        send(page, payer, payee, "2.50")
        expect_paid(page, "2.50 USD")
        expect_balance(watcher, "2.50 USD")
        expired = issuer.token(sub=name, exp=time.time() - 3_600)
        visit.context.add_cookies([{**cookie, "value": expired}])  # type: ignore[typeddict-item]
        for each in (page, watcher):
            expect(each.get_by_role("dialog", name="Sign in")).to_contain_text("expired")
            expect(each.locator("main")).to_have_text("")
        visit.check()


def test_a_providers_token_works_behind_nginx(
    browser: Browser, stack: Stack, issuer: Issuer, tmp_path: Path
) -> None:
    with run_nginx(tmp_path, stack.url) as nginx:
        pay_with_a_token(browser, nginx.url, issuer, "proxied")


def test_a_providers_token_works_over_the_wallets_own_https(
    browser: Browser, issuer: Issuer, tmp_path: Path
) -> None:
    pair = make_certificate(tmp_path)
    stack = trusting(issuer, tmp_path)
    stack.configure(EWALLET_TLS_CERT=str(pair.certificate), EWALLET_TLS_KEY=str(pair.key))
    try:
        pay_with_a_token(browser, stack.start().url, issuer, "direct")
        stack.stop()
    finally:
        stack.end()


@pytest.mark.parametrize("kind", ["transfer", "hold"])
def test_what_a_locked_out_user_sent_is_not_carried_out_with_the_next_users_key(
    visit: Visit, issuer: Issuer, office: WalletClient, kind: str
) -> None:
    name = customer(office, f"leaver-{kind}", "50.00")
    visit.page.clock.install()
    page = enter(visit, f"accounts/{name}", token(issuer, name))
    if kind == "hold":
        page.get_by_role("button", name="Place a hold").click()
    else:
        page.get_by_role("link", name="Send from here").click()
        form(page).get_by_label("To", exact=True).fill("bank")
    page.get_by_label("Amount").fill("20")
    writes: list[str] = []

    def lock_out(route: Route) -> None:
        if route.request.method != "GET":
            writes.append(route.request.url)
            if len(writes) == 1:
                visit.context.clear_cookies()
                route.fulfill(response=route.fetch(headers={"Content-Type": "application/json"}))
                return
        route.continue_()

    page.route("**/wallet/**", lock_out)
    page.keyboard.press("Enter")
    expect(page.get_by_role("dialog", name="Sign in")).to_be_visible()
    sign_in(page, token(issuer, "office"))
    expect(page.get_by_role("button", name="Sign out")).to_contain_text("office")
    page.clock.run_for(10_000)  # longer than any pause between retries
    page.evaluate("name => location.hash = `#/accounts/${name}`", name)
    expect_balance(page, "50.00 USD")
    assert len(writes) == 1
    assert office.account(name)["available"] == "50.00"
