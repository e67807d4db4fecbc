"""A copy of the example app pays in won, through an existing wallet that fails and is restored."""

import re
import shutil
import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any
from uuid import uuid4

import pytest
from playwright.sync_api import Browser, expect

from ewallet_client import WalletClient
from examples.wallet_app.payments import BANK, CARDS, CLEARING
from tests.browser.wallet_app import FAIL, App, Customer, check_totals, respond, silence
from tests.support.certificates import make_certificate
from tests.support.polling import until
from tests.system.commands import ewallet
from tests.system.embedded_stack import Stack

pytestmark = [pytest.mark.browser, pytest.mark.server, pytest.mark.xdist_group("app copy")]

SignUp = Callable[[], Customer]


def copied_app(folder: Path) -> App:
    """Return a copy that uses KRW, and can't import the server."""
    app = App(folder)
    app.package = shutil.copytree(app.package, folder / "myapp")
    ledger = app.package / "ledger.py"
    ledger.write_text(ledger.read_text().replace('"USD"', '"KRW"'))
    for package in ("contracts", "ewallet", "infra", "proxy", "reader", "writer"):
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
        self.stack = Stack(folder / "wallet", **settings)
        cleanup.callback(self.stack.end)
        self._start_wallet("--test-clock=2000-01-01T12:00:00Z")

    def _start_wallet(self, *options: str) -> None:
        self.stack.start(*options)
        self.app.key = self.create_key(*self.scopes)
        key = self.create_key(*self.scopes, "--scope=operate", "--scope=force")
        client = WalletClient(self._url, key=key, ca_file=str(self._tls.certificate))
        self.operator = self._cleanup.enter_context(client)

    def ewallet(self, *words: object) -> str:
        return ewallet(*words, f"--data-dir={self.stack.data}")

    def create_key(self, *scopes: str) -> str:
        """Create a key under a name that no other has had."""
        self.key_name = f"key-{uuid4().hex[:6]}"
        return self.ewallet("keys", "create", self.key_name, *scopes).strip()

    def start_app(self) -> None:
        self.app.start(*self.options)

    def back_up(self) -> Path:
        backup = self._folder / f"{uuid4()}.backup"
        self.ewallet("backup", "export", backup)
        return backup

    def restore(self, backup: Path) -> None:
        self.stack.stop()
        self.stack.data = backup.with_suffix("")
        self.ewallet("restore", backup)
        self._start_wallet()

    def book_what_the_log_lists(self, state: str = "completed") -> None:
        """Resolve the declined repeats as the tutorial says."""
        listed = re.findall(r"Book (\d+) from (\S+) to (\S+) as (\S+)\.", self.app.log.read_text())
        for amount, payer, payee, transaction_id in listed:
            self.operator.transfer(payer, payee, amount, "KRW", transaction_id, force=True)
        self.app.sql("app", "UPDATE payments SET state = ? WHERE state = 'review'", state)

    def balances(self, *customers: Customer) -> list[str]:
        return [self.operator.account(each.account_id)["balance"] for each in customers]


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    with ExitStack() as cleanup:
        site = Site(tmp_path_factory.mktemp("copy"), cleanup)
        yield site
        site.ewallet("verify")


@pytest.fixture
def sign_up(browser: Browser, site: Site) -> Iterator[SignUp]:
    """Runs the app. After the test, the wallet must agree with both providers."""

    def sign_up() -> Customer:
        options = {"ignore_https_errors": True, "timezone_id": "UTC"}
        customer = Customer(browser, site.app.url, uuid4().hex[:16], **options)
        cleanup.callback(customer.context.close)
        return customer

    with ExitStack() as cleanup:
        site.start_app()
        cleanup.callback(site.app.kill)
        yield sign_up
        check_totals(site.app, site.operator)


def pay(customer: Customer, route: str, amount: str, pretend: str = "accept", **fields: str) -> Any:
    return customer.post(route, amount=amount, pretend=pretend, **fields).json()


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


@pytest.mark.usefixtures("sign_up")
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
    pay(mina, "top-up", "300")
    site.stack.stop()
    try:
        mina.send(joon, "100")
        mina.expect_notice("Your activity shows how it goes")
        assert mina.lines("Pending").count() == 1
        mina.page.reload()
        expect(mina.lines("Pending")).to_contain_text("₩100")
        expect(mina.lines("Top-up")).to_be_visible()
    finally:
        site.stack.start()
    expect(mina.lines("Pending")).to_have_count(0)
    mina.expect_balance("₩200")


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
    site.start_app()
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
    now = datetime.fromisoformat(site.operator.account(BANK)["as_of"])
    site.operator.move_clock(now + timedelta(days=1))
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
