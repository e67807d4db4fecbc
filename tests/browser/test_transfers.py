"""Transfers in the console: sending, receipts, and the list."""

import re

import pytest
from playwright.sync_api import Route, expect

from tests.browser.browsing import WAIT_MS, Visit
from tests.browser.views import (
    balance,
    expect_paid,
    fill,
    form,
    receipt,
    search,
    send,
    unfold_details,
)
from tests.browser.wallet import BrowsedWallet

pytestmark = [pytest.mark.browser, pytest.mark.server]

expect.set_options(timeout=WAIT_MS)

UNKNOWN = "The outcome is unknown."


def test_one_click_sends_one_transfer_and_shows_its_receipt(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    """At the second click of a double click, the first transfer may be finished already."""
    payer, payee = wallet.open("click-payer", "1000"), wallet.open("click-payee")
    page = visit.go("new")
    sent: list[str] = []
    page.on("request", lambda each: sent.append(each.url) if each.method == "POST" else None)
    form(page).get_by_label("From").fill(payer)
    form(page).get_by_label("To", exact=True).fill(payee)
    form(page).get_by_label("Amount").fill("10.50")
    form(page).get_by_label("Reference").fill("Lunch")
    form(page).get_by_role("button", name="Send").dblclick()
    expect_paid(page, "10.50 USD")
    expect(receipt(page)).to_contain_text(f"New balance of {payer}\N{MINUS SIGN}10.50 USD")
    expect(receipt(page)).to_contain_text("Lunch")
    assert sent == [f"{wallet.url}/wallet/transfer"]
    visit.expected = "status of 404"  # the console of release 1.0 has not refunded it
    receipt(page).get_by_role("link", name="Refund").click()
    page.get_by_role("button", name="Refund").dblclick()
    expect(receipt(page)).to_contain_text(f"New balance of {payee}0.00 USD")
    assert balance(wallet, payer) == "0.00"


def test_a_transfer_pays_what_is_available_or_is_forced(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    payer, payee = wallet.open("terms-payer", "6"), wallet.open("terms-payee")
    page = visit.go()
    for terms, paid, shown in (
        ("up_to", "6.00 USD", "Requestedup to 10.00 USD"),
        ("force", "10.00 USD", "DebitForced"),
    ):
        fill(page, payer, payee, "10.00")
        form(page).get_by_text("More options").click()
        form(page).get_by_label("If funds").select_option(terms)
        form(page).get_by_role("button", name="Send").click()
        expect_paid(page, paid)
        expect(receipt(page)).to_contain_text(shown)
    now = visit.go(f"accounts/{payer}").get_by_role("region", name="Balance now")
    expect(now).to_contain_text("Available\N{MINUS SIGN}10.00")
    expect(now).to_contain_text("can't spend until it has recovered")


def test_enter_held_down_sends_once_even_if_that_is_rejected(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    payer, payee = wallet.open("held-payer"), wallet.open("held-payee")
    visit.expected = "status of 422"
    page = visit.go()
    sent: list[str] = []
    page.on("request", lambda each: sent.append(each.url) if each.method == "POST" else None)
    fill(page, payer, payee, "1.00")
    page.keyboard.down("Enter")
    expect(form(page).get_by_role("status")).to_contain_text("No money moved")
    page.keyboard.down("Enter")  # as the keyboard repeats it
    expect(form(page).get_by_role("button", name="Send", exact=True)).to_be_visible()
    assert len(sent) == 1


def test_accounts_are_suggested_while_their_id_is_typed(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    for name in ("suggested-ann", "suggested-bob", "other"):
        wallet.open(name)
    page = visit.go("new")
    form(page).get_by_label("To", exact=True).press_sequentially("suggested-")
    suggestions = page.locator("#known-accounts option")
    expect(suggestions).to_have_count(2)
    values = suggestions.evaluate_all("options => options.map(each => each.value)")
    assert values == ["suggested-ann", "suggested-bob"]


def test_a_rejection_says_what_to_do_and_a_second_try_can_work(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    payer, payee = wallet.open("poor-payer"), wallet.open("poor-payee")
    visit.expected = "status of 4"  # the browser notes each rejection
    page = visit.go()
    send(page, payer, payee, "1.00")
    says = form(page).get_by_role("status")
    expect(says).to_contain_text("Insufficient funds. No money moved.")
    expect(says).to_contain_text(f"send money to {payer} first")
    wallet.pay(wallet.open("rich", "1000"), payer, "5.00", "help")
    form(page).get_by_label("Amount").fill("1.001")
    form(page).get_by_role("button", name="Send").click()
    expect(says).to_contain_text("amount has more decimals than the currency")
    form(page).get_by_label("Amount").fill("1.00")
    form(page).get_by_role("button", name="Send").click()
    expect_paid(page, "1.00 USD")


def test_the_list_shows_outcomes_and_links_to_receipts(visit: Visit, wallet: BrowsedWallet) -> None:
    payer, payee = wallet.open("list-payer", "10"), wallet.open("list-payee")
    wallet.pay(payer, payee, "1.00", "list-1")
    wallet.reject(payer, payee, "1234.00", "console-list-2")
    visit.expected = "status of 404"
    page = visit.go("transfers")
    rows = page.get_by_role("table", name="All transfers").locator("tbody tr")
    expect(rows.nth(0)).to_contain_text("1,234.00 USD")
    expect(rows.nth(0)).to_contain_text("Insufficient funds")
    expect(rows.nth(1)).to_contain_text("Completed")
    rows.nth(0).click()
    expect(receipt(page)).to_contain_text("No money moved. Send less")
    receipt(page).get_by_role("link", name="Try again").click()
    expect(page.get_by_label("Amount")).to_have_value("1234.00")
    wallet.reject(payer, payee, "1234.00", "list-3")  # its sender may retry under another id
    visit.go(f"transfers/{payer}/list-3")
    expect(receipt(page)).to_contain_text("a new transfer here could pay twice")
    expect(receipt(page).get_by_role("link", name="Try again")).to_have_count(0)
    visit.go(f"transfers/{payer}/list-9")
    expect(page.locator("main")).to_contain_text(f"{payer} has made no transfer with this id")


def test_one_box_finds_payments_by_id_reference_and_metadata(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    payer, payee = wallet.open("sought", "10"), wallet.open("other-sought")
    markup = "<b>1 + 1</b> & a=b"
    wallet.pay(payer, payee, "1.00", "sought", metadata={"note": markup})
    wallet.pay(payer, payee, "2.00", "sought-2", "sought")
    wallet.pay(payer, payee, "3.00", "sought-3", f"note={markup}")
    page = visit.go("transfers")
    lists = page.get_by_role("main").get_by_role("region")
    search(page, "sought")
    expect(lists).to_contain_text(["6.00 USD", "1.00 USD", "2.00 USD"])
    search(page, "sought-")
    expect(page.get_by_role("main")).to_contain_text("No results.")
    search(page, f"note={markup}")
    expect(lists.locator("tbody .num")).to_have_text(["1.00 USD", "3.00 USD"])
    expect(lists.first).to_contain_text(f"note={markup}")
    page.get_by_role("link", name=re.compile(r"Receipt of sought$")).click()
    expect(receipt(page).locator(".metadata dd")).to_have_text(markup)


def test_a_search_continues_after_empty_pages(visit: Visit, wallet: BrowsedWallet) -> None:
    """Real empty pages take thousands of payments, so the first seven responses are replaced."""
    wallet.pay(wallet.open("far-payer", "1"), wallet.open("far-payee"), "1.00", "far-1", "Far off")
    tokens: list[str] = []

    def respond(route: Route) -> None:
        first_page, _, token = route.request.url.partition("&page_token=")
        tokens.append(token)
        if len(tokens) > 7:
            route.continue_(url=first_page)
        else:
            route.fulfill(json={"transfers": [], "next_page_token": str(len(tokens))})

    visit.page.route("**/wallet/transfers?*reference=*", respond)
    page = visit.go("find/Far off")
    page.get_by_role("button", name="Keep searching").click()
    expect(page.get_by_role("link", name="Receipt of far-1")).to_be_visible()
    assert tokens == ["", *"1234567"]


def test_new_transfers_appear_and_stand_still_under_the_pointer(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    payer, payee = wallet.open("still-list-payer", "1000"), wallet.open("still-list-payee")
    page = visit.go("transfers")
    first = page.get_by_role("table", name="All transfers").locator("tbody tr").first
    wallet.pay(payer, payee, "1.00", "still-list-1")
    expect(first).to_contain_text("still-list-1")
    first.hover()
    wallet.pay(payer, payee, "1.00", "still-list-2")
    label = "card => getComputedStyle(card, '::before').content"
    assert "Paused" in page.get_by_role("region", name="All transfers").evaluate(label)
    page.wait_for_timeout(1_500)  # more than one picture of the wallet
    expect(first).to_contain_text("still-list-1")
    page.mouse.move(0, 0)
    expect(first).to_contain_text("still-list-2")


@pytest.mark.parametrize(
    ("protocol", "steps"),
    [
        ("choreography", ["Payer debited", "Payee credited", "Completed"]),
        ("tcc", ["Started", "Held for payee", "Payee can accept", "Payer debited"]),
    ],
)
def test_the_timeline_shows_the_steps_of_both_branches(
    visit: Visit, wallet: BrowsedWallet, protocol: str, steps: list[str]
) -> None:
    payer = wallet.open(wallet.id_in(0, f"steps-payer-{protocol}"), "1000")
    payee = wallet.open(wallet.id_in(1, f"steps-payee-{protocol}"))
    page = visit.go()
    send(page, payer, payee, "1.00", protocol)
    expect_paid(page, "1.00 USD")
    unfold_details(page)
    rows = page.locator(".bars").last.get_by_role("listitem")
    for step in steps:
        expect(rows.filter(has_text=step).first).to_be_visible()
    expect(rows.filter(has_text="partition 0").first).to_be_visible()
    expect(rows.filter(has_text="partition 1").first).to_be_visible()


def test_a_link_opens_a_receipt_with_its_timeline_unfolded(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    payer = wallet.open(wallet.id_in(0, "linked-payer"), "1000")
    payee = wallet.open(wallet.id_in(1, "linked-payee"))
    wallet.pay(payer, payee, "1.00", "linked-1")
    page = visit.go(f"timeline/{payer}/linked-1")
    expect_paid(page, "1.00 USD")
    expect(page.locator(".bars")).to_be_visible()


def test_a_receipt_shows_the_stages_of_the_request(visit: Visit, wallet: BrowsedWallet) -> None:
    payer = wallet.open(wallet.id_in(0, "stage-payer"), "1000")
    payee = wallet.open(wallet.id_in(0, "stage-payee"))
    page = visit.go()
    send(page, payer, payee, "1.00")
    expect_paid(page, "1.00 USD")
    expect(page.locator(".bars")).to_have_count(1)  # one partition: no steps
    widths = "bars => bars.map(each => parseFloat(each.style.width))"
    assert sum(page.locator(".bar i").evaluate_all(widths)) == pytest.approx(100, abs=0.5)


@pytest.mark.parametrize("width", [1280, 390])
def test_any_transfer_in_the_list_shows_both_branches_and_how_long_each_step_took(
    visit: Visit, wallet: BrowsedWallet, width: int
) -> None:
    payer = wallet.open(wallet.id_in(0, f"any-payer-{width}"), "1000")
    visit.page.set_viewport_size({"width": width, "height": 800})
    for partition in (0, 1):
        payee = wallet.open(wallet.id_in(partition, f"any-payee-{width}"))
        wallet.pay(payer, payee, "1.00", f"any-{width}-{partition}")
        page = visit.go("transfers")
        page.get_by_role("link", name=f"Receipt of any-{width}-{partition}").click()
        unfold_details(page)
        timeline = page.get_by_role("region", name="Timeline")
        expect(timeline).to_contain_text(f"Payer {payer}, partition 0\N{MINUS SIGN}1.00 USD")
        expect(timeline).to_contain_text(f"Payee {payee}, partition {partition}+1.00 USD")
    expect(page.locator(".bars li")).to_contain_text(["start", "ms", "ms"])
    ends = """bars => bars.map(each => {
        const [bar, track] = [each, each.parentNode].map(node => node.getBoundingClientRect());
        return bar.width >= 3 && bar.left + 2 < track.right;
    })"""
    assert page.locator(".bar i").evaluate_all(ends) == [True, True]


def test_a_transfer_whose_response_was_lost_is_retried_with_its_id(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    payer, payee = wallet.open("unanswered-payer", "1000"), wallet.open("unanswered-payee")
    visit.expected = "net::ERR_"
    page = visit.go()
    lost: list[str] = []

    def lose_the_first_responses(route: Route) -> None:
        if len(lost) < 2:
            route.fetch()  # the wallet does it, and the page never hears
            body = route.request.post_data_json
            assert body is not None
            lost.append(body["transaction_id"])
            route.abort()
        else:
            route.continue_()

    page.route("**/wallet/transfer", lose_the_first_responses)
    send(page, payer, payee, "4.00")
    expect_paid(page, "4.00 USD")
    assert balance(wallet, payee) == "4.00"
    assert len(set(lost)) == 1


def test_a_pending_transfer_is_retried_until_the_ledger_decides(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    payer = wallet.open("pending-payer", "1000")
    payee = wallet.open("pending-payee")
    visit.expected = "Failed to load resource"
    page = visit.go()

    def respond(status: int, body: object) -> None:
        page.route("**/wallet/transfer", lambda route: route.fulfill(status=status, json=body))

    respond(504, {"code": "outcome_unknown"})
    send(page, payer, payee, "4.00")
    expect(form(page).get_by_role("status")).to_contain_text("The request is still pending.")
    respond(404, {"code": "no_route", "detail": "No route."})
    expect(form(page).get_by_role("status")).to_contain_text("(no_route) The outcome is unknown.")
    respond(403, {"code": "account_not_owned", "detail": "Not yours.", "decided": True})
    expect(form(page)).to_contain_text("Not your account. No money moved.")


def test_a_conflict_ends_the_retries_and_is_shown_as_neither_paid_nor_declined(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    payer = wallet.open("conflict-payer", "1000")
    payee = wallet.open("conflict-payee")
    visit.expected = "Failed to load resource"
    page = visit.go()

    def use_the_id_for_a_cent(route: Route) -> None:
        body = route.request.post_data_json
        assert body is not None
        route.fetch(post_data={**body, "amount": "0.01"})
        route.abort()

    page.route("**/wallet/transfer", use_the_id_for_a_cent, times=1)
    send(page, payer, payee, "4.00")
    expect(receipt(page)).to_contain_text("Id already used. A different request")
    expect(receipt(page)).to_contain_text(re.compile(r"Recorded under this id\s*0.01 USD"))
    expect(receipt(page)).not_to_contain_text("No money moved")
    assert balance(wallet, payee) == "0.01"


def test_a_transfer_that_takes_long_says_that_the_page_waits(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    payer, payee = wallet.open("late-payer", "1000"), wallet.open("late-payee")
    page = visit.go()
    with wallet.no_proxy():
        send(page, payer, payee, "4.00")
        expect(form(page).get_by_role("status")).to_contain_text("longer than usual")
    expect_paid(page, "4.00 USD")
    assert balance(wallet, payee) == "4.00"


def test_no_second_payment_begins_before_the_outcome_of_the_first_is_seen(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    """This also holds after a reload, in another tab, and from another view."""
    payer, payee = wallet.open("unseen-payer", "1000"), wallet.open("unseen-payee")
    visit.expected = "status of 404"  # the wallet does not know the transfer yet
    page, other = visit.go(), visit.context.new_page()
    page.on("dialog", lambda dialog: dialog.accept())  # "Leave this page?"
    other.goto("/console")
    fill(other, payer, payee, "5.00")
    with wallet.no_writer():
        send(page, payer, payee, "4.00")
        expect(form(page)).to_contain_text("Sending")
        page.reload()
        expect(receipt(page)).to_contain_text("no outcome yet")
        form(other).get_by_role("button", name="Send").click()
        expect(receipt(other)).to_contain_text("no outcome yet")
        page.get_by_role("link", name="Overview").click()
        page.get_by_role("link", name="New transfer").first.click()
        expect(receipt(page)).to_contain_text("no outcome yet")
    expect_paid(page, "4.00 USD")
    expect_paid(other, "4.00 USD")
    assert balance(wallet, payee) == "4.00"
    page.get_by_role("link", name="New transfer").first.click()
    expect(form(page).get_by_label("From")).to_have_value("")


def test_a_transfer_that_never_reached_the_wallet_can_be_retried_after_a_reload(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    payer, payee = wallet.open("lost-form-payer", "1000"), wallet.open("lost-form-payee")
    visit.expected = "Failed to load resource"
    page = visit.go()
    page.on("dialog", lambda dialog: dialog.accept())
    page.route("**/wallet/transfer", lambda route: route.abort())
    send(page, payer, payee, "4.00")
    expect(form(page).get_by_role("status")).to_contain_text(UNKNOWN)
    page.reload()
    page.unroute("**/wallet/transfer")
    # A gateway's error says nothing about the attempts before the reload.
    page.route("**/wallet/transfer", lambda route: route.fulfill(status=404, json={}), times=1)
    receipt(page).get_by_role("button", name="Send it again").click()
    expect_paid(page, "4.00 USD")
    assert balance(wallet, payee) == "4.00"


def test_a_transfer_without_a_response_times_out_and_is_retried(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    """The proxy keeps the connection open and silent. Deadlines are ten times shorter here."""
    payer, payee = wallet.open("silent-payer", "1000"), wallet.open("silent-payee")
    visit.page.add_init_script(
        "const after = AbortSignal.timeout; AbortSignal.timeout = ms => after(ms / 10)"
    )
    visit.expected = "net::ERR_"
    page = visit.go()
    with wallet.no_proxy():
        send(page, payer, payee, "4.00")
        expect(form(page).get_by_role("status")).to_contain_text(UNKNOWN)
    expect_paid(page, "4.00 USD")
    assert balance(wallet, payee) == "4.00"


def test_a_rejection_without_a_record_is_shown_to_a_user_who_has_left_the_form(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    payer, payee = wallet.open("left-payer", "1000"), wallet.open("left-payee")
    page = visit.go()
    visit.expected = "Failed to load"  # without a line, and then for the rejection
    visit.context.set_offline(offline=True)
    send(page, payer, payee, "1.001")
    expect(form(page).get_by_role("status")).to_contain_text(UNKNOWN)
    page.get_by_role("link", name="Accounts", exact=True).click()
    with page.expect_response("**/wallet/transfer"):
        visit.context.set_offline(offline=False)
    page.get_by_role("link", name="New transfer").click()
    expect(page.get_by_role("main")).to_contain_text("amount has more decimals than the currency")
    page.get_by_role("link", name="New transfer").click()
    expect(form(page)).to_be_visible()


def test_the_page_shows_why_the_wallet_is_overloaded(visit: Visit, wallet: BrowsedWallet) -> None:
    payer, payee = wallet.open("no-room-payer", "1000"), wallet.open("no-room-payee")
    visit.expected = "status of 503"
    page = visit.go()
    is_full = True

    def reject(route: Route) -> None:
        if is_full:
            problem = {"code": "overloaded", "title": "Overloaded", "detail": "Too many wait."}
            route.fulfill(status=503, json=problem)
        else:
            route.continue_()

    page.route("**/wallet/transfer", reject)
    send(page, payer, payee, "1.00")
    expect(form(page).get_by_role("status")).to_contain_text("Too many wait. (overloaded)")
    is_full = False
    expect_paid(page, "1.00 USD")


def test_an_unfinished_transfer_is_listed_and_its_receipt_waits_for_the_outcome(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    payer = wallet.open(wallet.id_in(0, "unfinished-payer"), "1000")
    payee = wallet.open(wallet.id_in(1, "unfinished-payee"))
    page = visit.go("transfers")
    wanted = {"Wallet-Coordination": "tcc", "Prefer": "wait=0"}
    with wallet.no_coordinator():
        wallet.pay(payer, payee, "7.00", "unfinished-1", metadata=None, **wanted)
        page.get_by_role("link", name="Unfinished: 1").click()
        row = page.get_by_role("region", name="Unfinished transfers", exact=True).locator(
            "tbody tr"
        )
        expect(row).to_contain_text([re.compile(f"{payer}.*{payee}.*7.00 USD.*Started", re.DOTALL)])
        row.get_by_role("link").click()
        expect(receipt(page)).to_contain_text("Pending")
    expect(receipt(page)).to_contain_text("Completed")
