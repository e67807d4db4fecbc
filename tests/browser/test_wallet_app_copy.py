"""A copy of the example app pays in won, through an existing wallet that fails and is restored."""

import re
import shutil
import signal
import socket
import sqlite3
import ssl
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any
from urllib.error import HTTPError
from urllib.request import Request, urlopen
from uuid import uuid4

import pytest
from playwright.sync_api import Browser, expect

from ewallet.host.ports import free_loopback_ports
from ewallet_client import RejectedError, WalletClient
from examples.wallet_app.payments import BANK, CARDS, CLEARING
from rig.polling import until
from tests.browser.wallet_app import (
    FAIL,
    App,
    Caller,
    Customer,
    behind_https,
    check_totals,
    respond,
    silence,
    until_sync_point,
)
from tests.support.certificates import make_certificate
from tests.system.commands import COMMAND_S_MAX, ewallet
from tests.system.embedded_stack import Stack
from tests.system.examples import ROOT

pytestmark = [pytest.mark.browser, pytest.mark.server, pytest.mark.xdist_group("app copy")]

SignUp = Callable[[], Customer]

TRANSFER = "/wallet/transfer"
COUNT_COMPLETED = "SELECT count(*) FROM transfers WHERE rejection IS NULL"
PUBLIC_ORIGIN = "https://pocket.example"
HANGING_PROVIDER = """
import asyncio

class PretendProvider(PretendProvider):
    async def execute(self, order_id, amount, behaviour):
        try:
            return await super().execute(order_id, amount, behaviour)
        except TimeoutError:
            if amount == "13":
                await asyncio.Future()
            raise
"""
"""While the provider is silent, a call for 13 never returns."""


def copied_app(folder: Path) -> App:
    """Return a copy that uses KRW, and can't import the server."""
    app = App(folder)
    app.package = shutil.copytree(app.package, folder / "myapp")
    ledger = app.package / "ledger.py"
    ledger.write_text(ledger.read_text().replace('"USD"', '"KRW"'))
    for package in (
        "audit",
        "backup",
        "contracts",
        "ewallet",
        "infra",
        "proxy",
        "reader",
        "writer",
    ):
        (folder / f"{package}.py").write_text("raise ModuleNotFoundError(__name__)")
    return app


class Site:
    """The copy, and a wallet with HTTPS and the settings that the copy prints."""

    operator: WalletClient

    def __init__(self, folder: Path, cleanup: ExitStack) -> None:
        self.app = copied_app(folder)
        self._folder = folder
        self._cleanup = cleanup
        self._tls = make_certificate(folder)
        with socket.create_server(("127.0.0.1", 0)) as probe:
            port = probe.getsockname()[1]
        self._url = f"https://127.0.0.1:{port}"
        self.options = (f"--wallet-url={self._url}", f"--ca-file={self._tls.certificate}")
        printed = self.app.run(*self.options)
        self.scopes = re.findall(r"--scope=\S+", printed)
        settings = dict(re.findall(r"(?m)^(EWALLET_\w+)=(.+)$", printed)) | {
            "EWALLET_JWT_KEYS": str(self.app.data / "jwks.json"),
            "EWALLET_HTTP_PORT": str(port),
            "EWALLET_TLS_CERT": str(self._tls.certificate),
            "EWALLET_TLS_KEY": str(self._tls.key),
        }
        (self._https_port,) = free_loopback_ports(1)
        self.https_origin = f"https://localhost:{self._https_port}"
        settings["EWALLET_HTTP_ORIGINS"] += f",{PUBLIC_ORIGIN},{self.https_origin}"
        self.stack = Stack(folder / "wallet", **settings)
        cleanup.callback(self.stack.end)
        self._start_wallet("--test-clock=2000-01-01T12:00:00Z")

    def _start_wallet(self, *options: str) -> None:
        self.stack.start(*options)
        self.app.key = self.create_key(*self.scopes)
        extra_scopes = ("--scope=operate", "--scope=force", "--scope=monitor")
        self._key = self.create_key(*self.scopes, *extra_scopes)
        client = WalletClient(self._url, key=self._key, ca_file=str(self._tls.certificate))
        self.operator = self._cleanup.enter_context(client)

    def ewallet(self, *words: object) -> str:
        return ewallet(*words, f"--data-dir={self.stack.data}")

    def create_key(self, *scopes: str) -> str:
        """Create a key under a name that no other has had."""
        self.key_name = f"key-{uuid4().hex[:6]}"
        return self.ewallet("keys", "create", self.key_name, *scopes).strip()

    def start_app(self) -> None:
        self.app.start(*self.options)

    def https(self, folder: Path) -> AbstractContextManager[None]:
        """Serve the app at `https_origin` during a block."""
        return behind_https(self.app, self._https_port, self._tls, folder)

    def back_up(self) -> Path:
        backup = self._folder / f"{uuid4()}.backup"
        self.ewallet("backup", "export", backup)
        return backup

    def restore(
        self, backup: Path, *, turns_clock_back: bool = False, is_kept: bool = True
    ) -> None:
        """Restore the wallet. A test wallet's clock goes back with it, but a real one's doesn't."""
        later = self.now() + timedelta(minutes=5)
        self.stack.stop()
        self.stack.data = self._folder / uuid4().hex[:8]
        self.ewallet("restore", backup)
        if is_kept:
            self.stack.keep()
        self._start_wallet()
        if is_kept and not turns_clock_back:
            self.operator.move_clock(later)

    def now(self) -> datetime:
        return datetime.fromisoformat(self.operator.account(BANK)["as_of"])

    def copy_disk(self) -> Path:
        """Return a copy of the wallet's data folder, which has its API keys, unlike a backup."""
        self.stack.stop()
        copy = shutil.copytree(self.stack.data, self._folder / uuid4().hex[:8])
        self.stack.start()
        return copy

    def get(self, path: str, **headers: str) -> tuple[Any, str]:
        """Return the headers and the body of the wallet's response to the operator."""
        headers["Authorization"] = f"Bearer {self._key}"
        tls = ssl.create_default_context(cafile=self._tls.certificate)
        request = Request(self._url + path, headers=headers)  # noqa: S310
        with urlopen(request, context=tls, timeout=COMMAND_S_MAX) as response:  # noqa: S310
            return response.headers, response.read().decode()

    def requests(self) -> Counter[str]:
        """Return the wallet's requests since its start, by route."""
        _, metrics = self.get("/metrics")
        series = r'(?m)^ewallet_http_requests_total\{.*route="(/wallet[^"]*)".* (\d+)'
        counts: Counter[str] = Counter()
        for route, count in re.findall(series, metrics):
            counts[route] += int(count)
        return counts

    def requests_of_a_start(self, *options: str) -> Counter[str]:
        """Count the requests of a start, which ends where the app would open its port."""
        before = self.requests()
        with socket.create_server(("127.0.0.1", self.app.port)):
            exit_code = 0 if "--repeat-only" in options else 1
            output = self.app.run(*self.options, *options, exit_code=exit_code)
        assert exit_code == 0 or "If a port is in use" in output, output
        return self.requests() - before

    def book_what_the_log_lists(self, state: str = "completed") -> None:
        """Resolve the declined repeats as the tutorial says."""
        listed = re.findall(r"Book (\d+) from (\S+) to (\S+) as (\S+)\.", self.app.log.read_text())
        for amount, payer, payee, transaction_id in listed:
            self.operator.transfer(payer, payee, amount, "KRW", transaction_id, force=True)
        self.app.sql("app", "UPDATE payments SET state = ? WHERE state = 'review'", state)

    def balances(self, *customers: Customer | Caller) -> list[str]:
        return [self.operator.account(each.account_id)["balance"] for each in customers]


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with ExitStack() as cleanup:
        site = Site(tmp_path_factory.mktemp("copy"), cleanup)
        yield site
        site.ewallet("verify")


@pytest.fixture
def app(site: Site) -> Iterator[App]:
    """The running app. After the test, the wallet must agree with both providers."""
    try:
        site.start_app()
        yield site.app
        check_totals(site.app, site.operator)
    finally:
        site.app.kill()


@pytest.fixture
def sign_up(browser: Browser, app: App) -> Iterator[SignUp]:
    """Opens a browser for each new customer of the running app."""

    def sign_up() -> Customer:
        options = {"ignore_https_errors": True, "timezone_id": "UTC"}
        customer = Customer(browser, app.url, uuid4().hex[:16], **options)
        cleanup.callback(customer.context.close)
        return customer

    with ExitStack() as cleanup:
        yield sign_up


def pay(customer: Customer, route: str, amount: str, pretend: str = "accept", **fields: str) -> Any:
    return customer.post(route, amount=amount, pretend=pretend, **fields).json()


@contextmanager
def without_sync_points(app: App) -> Iterator[None]:
    with app.trigger("app", "BEFORE INSERT ON sync_points", FAIL):
        yield


def test_each_mistake_in_the_set_up_gets_a_sentence(site: Site, tmp_path: Path) -> None:
    app = copied_app(tmp_path)
    assert "Name a running wallet with --wallet-url" in app.run()
    app.key = "revoked"
    assert "Check --wallet-url and --ca-file" in app.run(site.options[0])
    assert "rejects the app's API key" in app.run(*site.options)
    app.key = site.create_key("--scope=read", "--scope=open", "--scope=issue")
    assert "lacks these scopes: transfer, every-account" in app.run(*site.options)
    app.key = site.app.key
    assert "rejects the app's tokens" in app.run(*site.options)


@pytest.mark.usefixtures("app")
def test_the_payments_of_a_trial_never_reach_the_next_wallet(site: Site) -> None:
    site.app.kill()
    assert "belongs to another wallet" in site.app.run("--wallet-url=https://127.0.0.1:1")


def test_an_amount_that_the_currency_lacks_never_reaches_the_card(
    site: Site, sign_up: SignUp
) -> None:
    mina = sign_up()
    mina.top_up("1000.50")
    expect(mina.page.get_by_role("alert")).to_have_text("Amounts in KRW have 0 decimals.")
    assert site.app.sql("pretend-cards", "SELECT * FROM orders WHERE amount = '1000.50'") == []
    mina.tap("Cancel")
    mina.top_up("1000")
    mina.expect_balance("₩1,000")


def test_a_payment_stays_visible_while_the_wallet_is_out(site: Site, sign_up: SignUp) -> None:
    mina, joon = sign_up(), sign_up()
    pay(mina, "top-up", "330")
    pay(mina, "withdrawal", "10")
    pay(mina, "top-up", "5", "reject")
    with silence(site.app, "pretend-bank"):
        pay(mina, "withdrawal", "20")
    site.stack.stop()
    try:
        mina.send(joon, "100")
        mina.expect_notice("Your activity shows how it goes")
        expect(mina.lines("₩100")).to_contain_text("Pending")
        mina.page.reload()
        amounts = ["₩100", "\N{MINUS SIGN}₩20", "₩5", "\N{MINUS SIGN}₩10", "+₩330"]
        expect(mina.page.locator(".amount")).to_have_text(amounts)
    finally:
        site.stack.start()
        respond(site.app, "pretend-bank")
    expect(mina.lines("Pending")).to_have_count(0)
    mina.expect_balance("₩200")


def test_the_balance_is_live_behind_https(
    browser: Browser, site: Site, app: App, tmp_path: Path
) -> None:
    app.kill()
    app.start(*site.options, f"--origin={site.https_origin}")
    with site.https(tmp_path):
        mina = Customer(browser, site.https_origin, uuid4().hex[:16], ignore_https_errors=True)
        with closing(mina.context):
            mina.top_up("100")
            mina.expect_balance("₩100")
            joon = Caller(app, site.https_origin)
            joon.post("top-up", amount="7")
            mina.page.route("**/api/home?*", lambda route: route.abort())  # leaves the WebSocket
            joon.post("send", amount="7", to=mina.name)
            mina.expect_balance("₩107")
            assert [cookie["secure"] for cookie in mina.context.cookies()] == [True]
    assert [each for each in mina.errors if not each.startswith("Failed to load resource")] == []


def test_a_card_provider_that_hangs_stops_no_other_payment(site: Site, sign_up: SignUp) -> None:
    app = site.app
    pretend = app.package / "pretend.py"
    original = pretend.read_text()
    app.kill()
    pretend.write_text(original + HANGING_PROVIDER)
    site.start_app()
    pretend.write_text(original)
    mina = sign_up()
    with silence(app, "pretend-cards"):
        mina.top_up("13")
        mina.expect_notice("We have your request")

    joon = Caller(app)
    joon.post("top-up", amount="50")
    with silence(app, "pretend-bank"):
        withdrawal = joon.post("withdrawal", amount="20")
    assert withdrawal["state"] == "pending"
    respond(app, "pretend-bank")
    state = "SELECT state FROM payments WHERE id = ?"
    until(lambda: app.sql("app", state, withdrawal["id"]), lambda rows: rows == [("completed",)])
    assert site.balances(mina, joon) == ["0", "30"]

    respond(app, "pretend-cards")
    mina.expect_notice("Done")
    mina.expect_balance("₩13")


def test_a_rejected_key_leaves_payments_pending(site: Site, sign_up: SignUp) -> None:
    valid_key = site.app.key
    site.app.kill()
    site.app.key = site.create_key(*site.scopes)
    site.start_app()
    site.app.key = valid_key
    mina = sign_up()
    (row,) = (each for each in site.ewallet("keys", "list").splitlines() if site.key_name in each)
    site.ewallet("keys", "revoke", row.split()[0])
    until(lambda: mina.get("home"), lambda home: home["account"] is None)
    assert pay(mina, "top-up", "70")["state"] == "pending"
    site.app.kill()
    site.start_app()
    assert site.balances(mina) == ["70"]


def restore_state(wallet: WalletClient) -> str | None:
    with pytest.raises(RejectedError, match="transfer_not_found") as missing:
        wallet.recorded_transfer(BANK, "never-sent")
    assert missing.value.problem is not None
    return missing.value.problem.get("restore")


@pytest.mark.parametrize("has_repeats", [False, True])
def test_the_app_exits_on_a_rehearsal_until_an_operator_keeps_it(
    site: Site, app: App, *, has_repeats: bool
) -> None:
    backup = site.back_up()
    if has_repeats:
        Caller(app).post("top-up", amount="900")
    app.kill()
    later = site.now() + timedelta(minutes=5)
    site.restore(backup, is_kept=False)
    try:
        assert "ewallet keep-restore" in app.run(*site.options)
        assert site.operator.session()["is_rehearsal"]
    finally:  # the other tests share this wallet
        site.stack.keep()
        site.operator.move_clock(later)
    site.start_app()
    assert restore_state(site.operator) == "finished"


def test_a_restore_loses_no_payment_and_adds_none(site: Site, sign_up: SignUp) -> None:
    app = site.app
    mina, joon = sign_up(), sign_up()
    pay(mina, "top-up", "400")
    backup = site.back_up()
    pay(mina, "withdrawal", "400")
    pay(joon, "top-up", "70")
    hana = sign_up()
    unwanted = pay(joon, "send", "32", to=mina.name)
    # She spends money before the app learns that it has arrived.
    with app.trigger("app", f"BEFORE INSERT ON transfers WHEN new.payer = '{CARDS}'", FAIL):
        assert hana.post("top-up", amount="100", pretend="accept").status == 500
        sent = pay(hana, "send", "1", to=joon.name)
    check_totals(app, site.operator)
    joon.post("refund", payment_id=sent["id"])
    assert pay(hana, "withdrawal", "2", "reject")["state"] == "failed"
    with silence(app, "pretend-bank"):
        assert pay(hana, "withdrawal", "4")["state"] == "pending"
    # The restore loses this cap, so the wallet would accept what it declines now.
    site.operator.change_account(joon.account_id, max_balance="38")
    assert pay(hana, "send", "8", to=joon.name)["state"] == "failed"
    with app.trigger("app", "BEFORE UPDATE ON payments", FAIL):  # reversed, but still pending
        assert joon.post("top-up", amount="16", pretend="accept").status == 500
        app.kill()
    customers = app.package / "customers.py"
    customers.write_text(customers.read_text().replace('"2000"', '"30000"'))

    site.restore(backup)
    app.sql("app", "DELETE FROM transfers WHERE id = ?", unwanted["id"])  # as for `--until`
    app.sql("app", "UPDATE payments SET state = 'failed' WHERE id = ?", unwanted["id"])
    with (
        app.trigger("pretend-cards", "BEFORE INSERT ON orders", FAIL),
        app.trigger("pretend-bank", "BEFORE INSERT ON orders", FAIL),
    ):
        app.run(*site.options, "--repeat-only", exit_code=0)
    account = site.operator.account(hana.account_id)
    assert (account["max_balance"], account["spent"]) == ("2000", "7")
    assert site.operator.account(CLEARING)["balance"] == "4"
    respond(app, "pretend-bank")
    assert restore_state(site.operator) == "unfinished"
    site.start_app()
    assert restore_state(site.operator) == "finished"
    assert app.sql("app", "SELECT * FROM payments WHERE state IN ('pending', 'review')") == []
    mina.withdraw("400")
    mina.expect_notice("You don't have enough money")
    assert site.balances(mina, joon, hana) == ["0", "70", "96"]


def test_a_declined_repeat_blocks_its_customer_until_a_person_decides(
    site: Site, sign_up: SignUp
) -> None:
    app = site.app
    mina, joon = sign_up(), sign_up()
    pay(mina, "top-up", "900")
    pay(joon, "top-up", "500")
    site.operator.change_account(mina.account_id, max_balance="900")
    with silence(app, "pretend-bank"):
        pay(joon, "withdrawal", "450")  # his money waits in the clearing account
    backup = site.back_up()
    pay(mina, "withdrawal", "400")
    site.operator.move_clock(site.now() + timedelta(days=1))
    withdrawal = pay(mina, "withdrawal", "400")
    top_up = pay(mina, "top-up", "700")  # fits under her cap only after both withdrawals
    with silence(app, "pretend-cards"):
        waiting = pay(mina, "top-up", "1")
    app.kill()
    respond(app, "pretend-cards")

    site.restore(backup)
    site.start_app()
    assert set(app.sql("app", "SELECT id, reason FROM payments WHERE state = 'review'")) == {
        (withdrawal["id"], "spending_limit_exceeded"),
        (top_up["id"], "max_balance_exceeded"),
    }
    state = "SELECT state FROM {} WHERE id = ?"
    assert app.sql("pretend-cards", state.format("orders"), top_up["id"]) == [("paid",)]
    assert app.sql("app", state.format("payments"), waiting["id"]) == [("pending",)]
    assert site.operator.account(CLEARING)["balance"] == "450"
    mina.withdraw("100")
    expect(mina.page.get_by_role("alert")).to_contain_text("checked an earlier payment")
    assert pay(joon, "top-up", "1")["state"] == "completed"

    # A sync point now covers the declined repeats, but nobody has booked them.
    until_sync_point(app)
    app.kill()
    app.sql("app", "UPDATE payments SET state = 'completed' WHERE state = 'review'")
    site.start_app()
    in_review = app.sql("app", "SELECT id FROM payments WHERE state = 'review'")
    assert set(in_review) == {(withdrawal["id"],), (top_up["id"],)}
    assert "Repeating" not in app.log.read_text()

    site.book_what_the_log_lists()
    respond(app, "pretend-bank")
    app.kill()
    site.start_app()  # the decision outlasts the next repeat
    assert pay(mina, "top-up", "2")["state"] == "completed"
    assert site.balances(mina) == ["803"]


def test_a_payment_that_a_person_booked_outlasts_a_second_restore_and_can_be_refunded(
    site: Site, sign_up: SignUp
) -> None:
    app = site.app
    in_review = "SELECT id FROM payments WHERE state = 'review'"
    mina, joon = sign_up(), sign_up()
    backup = site.back_up()
    # She spends a top-up that both the app and the restore lose, so the repeats lack the funds.
    with app.trigger("app", f"BEFORE INSERT ON transfers WHEN new.payer = '{CARDS}'", FAIL):
        assert mina.post("top-up", amount="100", pretend="accept").status == 500
        sent = pay(mina, "send", "60", to=joon.name, note="Dinner")
        with silence(app, "pretend-bank"):
            withdrawal = pay(mina, "withdrawal", "30", "reject")
        app.kill()
    site.restore(backup)
    app.run(*site.options, "--repeat-only", exit_code=0)
    backup = site.back_up()
    site.book_what_the_log_lists("pending")

    site.restore(backup)
    app.run(*site.options, "--repeat-only", exit_code=0)
    assert set(app.sql("app", in_review)) == {(sent["id"],), (withdrawal["id"],)}
    site.book_what_the_log_lists("pending")
    respond(app, "pretend-bank")
    site.start_app()
    assert site.balances(mina, joon) == ["40", "60"]
    expect(joon.lines("Dinner")).to_contain_text("+₩60")
    joon.refund()
    expect(joon.lines("Dinner")).to_contain_text("Refunded")
    assert len(mina.get("home")["history"]) == 5
    app.kill()
    site.start_app()
    assert app.sql("app", in_review) == []
    assert site.balances(mina, joon) == ["100", "0"]


def test_the_tutorials_production_command_admits_its_public_origin_and_no_other(
    site: Site, app: App, tmp_path: Path
) -> None:
    tutorial = (ROOT / "docs" / "guide" / "wallet-app.md").read_text()
    (command,) = set(re.findall(r"(?m)-m myapp (.+)$", tutorial))
    options = command.split()
    assert f"EWALLET_HTTP_ORIGINS={PUBLIC_ORIGIN}\n" in copied_app(tmp_path).run(*options)

    app.kill()
    app.start(*options, *site.options)  # the last --wallet-url counts
    mina = Caller(app, PUBLIC_ORIGIN)
    assert "Secure" in mina.cookie
    assert mina.post("top-up", amount="5")["state"] == "completed"
    headers, _ = site.get(f"/wallet/accounts/{mina.account_id}", Origin=PUBLIC_ORIGIN)
    assert headers["Access-Control-Allow-Origin"] == PUBLIC_ORIGIN
    for other in (app.url, "http://pocket.example"):
        with pytest.raises(HTTPError, match="403") as rejection:
            Caller(app, other)
        rejection.value.close()


def test_an_origin_is_read_as_a_browser_would_send_it(site: Site, tmp_path: Path) -> None:
    app = copied_app(tmp_path)
    printed = app.run(*site.options, "--origin=https://Pocket.example:443/")
    assert f"EWALLET_HTTP_ORIGINS={PUBLIC_ORIGIN}\n" in printed
    assert "name a scheme and a host" in app.run("--origin=pocket.example", exit_code=2)


def test_a_start_costs_what_was_lost_and_not_what_came_before(site: Site, app: App) -> None:
    until_sync_point(app)
    app.kill()
    ordinary = site.requests_of_a_start()
    assert TRANSFER not in ordinary
    site.start_app()
    mina = Caller(app)
    for _ in range(20):
        mina.post("top-up", amount="1")
    until_sync_point(app)
    app.kill()
    assert site.requests_of_a_start() == ordinary
    assert "Repeat" not in app.log.read_text()

    backup = site.back_up()
    site.start_app()
    for _ in range(3):
        mina.post("top-up", amount="100")
    until_sync_point(app)
    app.kill()
    site.restore(backup)
    after_restore = site.requests_of_a_start()
    assert after_restore[TRANSFER] == 3
    # Each lost write costs its repeat, its lookup, and at most one lost sync point.
    assert after_restore.total() <= ordinary.total() + 3 * 3
    assert "Repeated" in app.log.read_text()
    assert site.balances(mina) == ["320"]
    assert site.requests_of_a_start() == ordinary

    ((completed,),) = app.sql("app", COUNT_COMPLETED)
    assert site.requests_of_a_start("--repeat-only")[TRANSFER] == completed


def test_two_restores_in_a_row_lose_nothing_although_a_row_is_deleted_and_the_app_runs(
    site: Site, app: App
) -> None:
    mina = Caller(app)
    older = site.back_up()
    mina.post("top-up", amount="100")
    unwanted = mina.post("top-up", amount="1")
    until_sync_point(app)
    app.kill()
    app.sql("app", "DELETE FROM transfers WHERE id = ?", unwanted["id"])
    newer = site.back_up()

    site.start_app()
    mina.post("withdrawal", amount="30")  # must not get the deleted row's number
    joon = Caller(app)
    mina.post("send", amount="20", to=joon.name)
    until_sync_point(app)
    app.kill()
    site.restore(newer)
    site.start_app()
    assert site.balances(mina, joon) == ["51", "20"]

    joon.post("withdrawal", amount="20")  # needs all of the earlier writes, in their order
    until_sync_point(app)
    site.restore(older)  # while the app runs, whose key the restored wallet lacks
    too_much = mina.post("withdrawal", amount="51")
    assert too_much["state"] == "pending"
    until(app.log.read_text, lambda text: "a sync point failed" in text)
    app.kill()
    app.sql("pretend-cards", "DELETE FROM orders WHERE id = ?", unwanted["id"])
    site.start_app()
    assert site.balances(mina, joon) == ["50", "0"]
    outcome = app.sql("app", "SELECT state, reason FROM payments WHERE id = ?", too_much["id"])
    assert outcome == [("failed", "insufficient_funds")]


def test_a_declined_repeat_needs_no_booking_once_a_newer_backup_has_its_transfer(
    site: Site, app: App
) -> None:
    mina = Caller(app)
    mina.post("top-up", amount="900")
    older = site.back_up()
    mina.post("withdrawal", amount="400")
    site.operator.move_clock(site.now() + timedelta(days=1))
    mina.post("withdrawal", amount="400")
    app.kill()
    newer = site.back_up()
    site.restore(older)
    site.start_app()
    assert "spending_limit_exceeded" in app.log.read_text()  # both fell on one day
    app.kill()

    site.restore(newer)
    site.start_app()
    site.book_what_the_log_lists()
    assert site.balances(mina) == ["100"]
    assert "needs a person" not in app.log.read_text()


def test_a_repeat_in_conflict_is_not_listed_for_booking(site: Site, app: App) -> None:
    mina, joon = Caller(app), Caller(app)
    mina.post("top-up", amount="100")
    sent = mina.post("send", amount="30", to=joon.name)
    refund = joon.post("refund", payment_id=sent["id"])
    app.kill()
    # A repeat names another original if that was booked by a person, and its row is deleted since.
    app.sql("app", "UPDATE transfers SET refund_of = 'deleted' WHERE id = ?", refund["id"])
    output = app.run(*site.options, "--repeat-only", exit_code=0)
    app.sql("app", "DELETE FROM transfers WHERE id = ?", refund["id"])
    app.sql("app", "UPDATE payments SET state = 'completed' WHERE id = ?", refund["id"])
    assert "may have paid" in output
    assert "Book " not in output
    assert site.balances(mina, joon) == ["100", "0"]


def test_a_sync_point_that_is_ahead_of_the_wallets_clock_counts_as_lost(
    site: Site, app: App
) -> None:
    mina = Caller(app)
    until_sync_point(app)
    backup = site.back_up()
    site.operator.move_clock(site.now() + timedelta(minutes=10))
    with without_sync_points(app):
        for _ in range(20):  # more events than the restore itself adds
            mina.post("top-up", amount="1")
    until_sync_point(app)
    later = site.now()
    app.kill()
    site.restore(backup, turns_clock_back=True)
    site.start_app()
    assert site.balances(mina) == ["20"]
    site.operator.move_clock(later)


@pytest.mark.parametrize("lost", ["a sync point", "only a transfer", "only an opening"])
def test_the_app_stops_if_the_wallet_goes_back_and_keeps_its_keys(
    site: Site, app: App, lost: str
) -> None:
    mina = Caller(app)
    until_sync_point(app)
    with ExitStack() as faults:
        if lost != "a sync point":  # the app's latest cursor stays valid
            faults.enter_context(without_sync_points(app))
        copy = site.copy_disk()
        if lost == "only an opening":
            mina = Caller(app)
        else:
            assert mina.post("top-up", amount="100")["state"] == "completed"
        if lost == "a sync point":
            until_sync_point(app)
        later = site.now() + timedelta(minutes=5)
        site.stack.stop()
    site.stack.data = copy
    site.stack.start()
    site.operator.move_clock(later)
    assert app.process.wait(COMMAND_S_MAX) == 1
    assert "The wallet was restored while the app ran" in app.log.read_text()
    site.start_app()
    assert site.balances(mina) == ["0" if lost == "only an opening" else "100"]


def test_repeats_wait_for_an_unavailable_wallet_and_show_their_progress(
    site: Site, app: App
) -> None:
    Caller(app).post("top-up", amount="1")
    app.kill()
    with closing(sqlite3.connect(app.data / "app.db")) as db:
        db.execute("BEGIN IMMEDIATE")  # holds the app up in its first repeat
        app.spawn(*site.options, "--repeat-only")
        until(app.log.read_text, lambda text: "Repeating" in text or app.process.poll())
        app.process.send_signal(signal.SIGSTOP)
    site.stack.stop()
    try:
        app.process.send_signal(signal.SIGCONT)
        until(app.log.read_text, lambda text: "Waiting for" in text or app.process.poll())
    finally:
        site.stack.start()
    assert app.process.wait(COMMAND_S_MAX) == 0, app.log.read_text()
    progress = re.findall(r"Repeated (\d+) of (\d+)", app.log.read_text())
    done = [int(count) for count, _ in progress]
    assert len(done) > 1
    assert done == sorted(set(done))
    assert done[-1] == int(progress[-1][1])


def test_the_database_of_release_2_5_keeps_its_writes(site: Site, app: App) -> None:
    Caller(app).post("top-up", amount="100")
    app.kill()
    ((completed,),) = app.sql("app", COUNT_COMPLETED)
    openings = app.sql("app", "SELECT account_id, settings FROM openings ORDER BY account_id")
    app.sql("app", "DROP TABLE sync_points")
    for table, columns in {
        "openings": "account_id, settings",
        "transfers": "id, payer, payee, amount, refund_of, completed_at, sequence, rejection",
    }.items():
        app.sql("app", f"CREATE TABLE unnumbered AS SELECT {columns} FROM {table}")  # noqa: S608
        app.sql("app", f"DROP TABLE {table}")
        app.sql("app", f"ALTER TABLE unnumbered RENAME TO {table}")
    assert site.requests_of_a_start()[TRANSFER] == completed
    assert TRANSFER not in site.requests_of_a_start()
    assert (
        app.sql("app", "SELECT account_id, settings FROM openings ORDER BY account_id") == openings
    )
