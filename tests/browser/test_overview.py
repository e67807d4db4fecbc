"""The wallet as a whole in the console."""

import re
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any, Final

import pytest
from playwright.sync_api import Page, Route, expect

from tests.browser.browsing import WAIT_MS, Visit
from tests.browser.wallet import BrowsedWallet

pytestmark = [pytest.mark.browser, pytest.mark.server]

expect.set_options(timeout=WAIT_MS)

CHANGING: Final = {"": (8, ".figure strong"), "system": (4, "td.num + td.num")}
"""Views with the rows of their tables, and a number that changes with every transfer."""


@contextmanager
def load(wallet: BrowsedWallet, payer: str, payee: str, *, pause_s: float = 0.02) -> Iterator[None]:
    """Make one transfer after the other."""
    is_over = threading.Event()

    def pay() -> None:
        number = 0
        while not is_over.wait(pause_s):
            number += 1
            wallet.pay(payer, payee, "0.01", f"load-{number}")

    paying = threading.Thread(target=pay)
    paying.start()
    try:
        yield
    finally:
        is_over.set()
        paying.join()


def figure(page: Page, name: str) -> Any:
    return page.locator(".figure", has_text=name).locator("strong")


def test_health_is_shown_in_words_with_the_start_of_an_outage(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    wallet.pay(
        wallet.open("healthy-payer", "10"), wallet.open("healthy-payee"), "1.00", "healthy-1"
    )
    visit.expected = "net::ERR_"
    page = visit.go()
    health = page.get_by_role("heading", level=1)
    expect(health).to_contain_text("Working normally")
    tiles = page.get_by_role("region", name="Partitions").get_by_role("link")
    expect(tiles).to_contain_text(["Partition 0", "Partition 1"])
    with wallet.no_writer():
        expect(health).to_contain_text(
            re.compile(r"Transfers stopped since \d\d:\d\d: partitions 0, 1 have no writer")
        )
        expect(tiles.first).to_contain_text("No writer")
    expect(health).to_contain_text("Working normally")
    with wallet.no_proxy():
        expect(health).to_contain_text("The wallet is not responding This is the last known state.")
    expect(health).to_contain_text("Working normally")


def test_a_phone_shows_money_first_unless_something_is_wrong(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    wallet.pay(wallet.open("quiet-payer", "10"), wallet.open("quiet-payee"), "1.00", "quiet-1")
    visit.page.set_viewport_size({"width": 390, "height": 844})
    page = visit.go()
    sections = page.get_by_role("main").get_by_role("region")
    money_first = ["Totals", "Recent transfers", "Transfers per second", "Partition 0"]
    expect(sections).to_contain_text(money_first)
    with wallet.no_writer():
        expect(sections).to_contain_text(["No writer", "Transfers per second", "Totals", "Recent"])
    expect(sections).to_contain_text(money_first)
    page.set_viewport_size({"width": 1440, "height": 900})
    expect(sections).to_contain_text(["Totals", "Transfers per second", "Partition 0", "Recent"])


def test_a_stream_without_a_leader_is_shown_as_the_cause(visit: Visit) -> None:
    cause = {"field": "nats", "code": "no_stream_leader", "detail": "NATS has no leader for CMD_0."}
    effect = {"field": "partition.0", "code": "no_writer", "detail": "It has no writer."}

    def add_problems(route: Route) -> None:
        route.fulfill(json=route.fetch().json() | {"missing": [cause, effect]})

    page = visit.go()
    page.route("**/wallet/status", add_problems)
    expect(page.get_by_role("heading", level=1)).to_contain_text(
        "a NATS stream has no leader NATS has no leader for CMD_0."
    )
    page.unroute_all(behavior="ignoreErrors")


def test_metrics_are_shown_and_survive_a_reload(visit: Visit, wallet: BrowsedWallet) -> None:
    payer, payee = wallet.open("metrics-payer", "1000000"), wallet.open("metrics-payee")
    page = visit.go()
    with load(wallet, payer, payee):
        expect(figure(page, "Transfers per second")).to_have_text(re.compile("^[1-9]"))
        expect(figure(page, "99 % within")).to_have_text(re.compile("[1-9].* ms"))
    expect(figure(page, "Transfers per second")).to_have_text("0")
    expect(figure(page, "Peak")).to_have_text(re.compile("^[1-9]"))
    page.reload()
    slider = page.get_by_role("slider", name="Transfers per second")
    slider.focus()
    page.keyboard.press("Home")
    readouts = [page.locator(".readout").first.inner_text()]
    for _ in range(int(slider.get_attribute("max") or "0")):
        page.keyboard.press("ArrowRight")
        readouts.append(page.locator(".readout").first.inner_text())
    assert any(re.search(r"· [1-9]\S* done, 0 rejected", each) for each in readouts)


def test_the_charts_mark_a_change_of_leader_even_after_a_reload(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    wallet.pay(wallet.open("marks-payer", "10"), wallet.open("marks-payee"), "1.00", "marks-1")
    visit.expected = "status of 503"
    visit.page.add_init_script(
        """const fill = CanvasRenderingContext2D.prototype.fillText;
        window.marked = new Set();
        CanvasRenderingContext2D.prototype.fillText = function (text, ...place) {
            if (text === "New leader") window.marked.add(this.canvas);
            fill.call(this, text, ...place);
        };"""
    )
    page = visit.go()
    expect(page.locator(".readout").first).to_have_text(re.compile(r"last ([2-9]|\d\d) s"))
    assert page.evaluate("window.marked.size") == 0
    wallet.stack.kill("writer")  # `ewallet up` starts another
    page.wait_for_function("() => window.marked.size === 2")
    expect(page.get_by_role("heading", level=1)).to_contain_text("Working normally")
    page.reload()
    page.wait_for_function("() => window.marked.size === 2")
    slider = page.get_by_role("slider", name="Latency")
    slider.focus()
    page.keyboard.press("Home")
    readouts = ""
    for _ in range(int(slider.get_attribute("max") or "0")):
        page.keyboard.press("ArrowRight")
        readouts += page.locator(".readout").last.inner_text()
    assert re.search("new leader of partitions? 0", readouts)
    assert "the coordinator" in readouts


def test_the_totals_follow_the_transfers(visit: Visit, wallet: BrowsedWallet) -> None:
    payer, payee = wallet.open("totals-payer", "9000000000"), wallet.open("totals-payee")
    wallet.pay(payer, payee, "1.00", "totals-1")
    row = visit.go().get_by_role("region", name="Totals").get_by_role("row", name="USD")
    expect(row).to_be_visible()
    before = row.inner_text()
    wallet.pay(payer, payee, "5000000000.00", "totals-2")
    expect(row).not_to_have_text(before, use_inner_text=True)
    expect(row).to_have_text(re.compile(r"USD\s*([\d,.]+)\s*\u2212\1\s*0\.00"))


def module(name: str) -> str:
    """Return JavaScript that imports a module of the page."""
    return f"await import(document.querySelector(`link[href$='/{name}.js']`).href)"


def test_charts_of_an_hour_are_not_drawn_every_second(visit: Visit, wallet: BrowsedWallet) -> None:
    """Drawing would take a tenth of a core. The figures still change every second."""
    payer, payee = wallet.open("hour-payer", "1000"), wallet.open("hour-payee")
    wallet.pay(payer, payee, "1.00", "hour-1")
    visit.page.add_init_script(
        """const times = Array.from({ length: 3500 }, (_, i) => Date.now() / 1000 - 3500 + i);
        sessionStorage.setItem("samples", JSON.stringify(Array(5).fill(times)));
        const clear = CanvasRenderingContext2D.prototype.clearRect;
        window.drawn = 0;
        CanvasRenderingContext2D.prototype.clearRect = function (...place) {
            window.drawn += 1;
            clear.apply(this, place);
        };"""
    )
    page = visit.go()
    expect(page.locator(".readout").first).to_have_text("last 58 min")
    before = 0
    for number in (2, 3):  # the second time counts
        before = page.evaluate("window.drawn")
        wallet.pay(payer, payee, "1.00", f"hour-{number}")
        # One transfer in a report that covers more than a second is a rate below 1.
        expect(figure(page, "Transfers per second")).to_have_text(re.compile("[1-9]"))
        expect(figure(page, "Transfers per second")).to_have_text("0")
    assert page.evaluate("window.drawn") <= before + 2  # each of both charts once


LINE_HEIGHTS: Final = """(chart, [color, positions]) => {
  const canvas = chart.querySelector("canvas");
  const plot = chart.querySelector(".u-over");
  const wanted = parseInt(getComputedStyle(chart).getPropertyValue(color).slice(1), 16);
  return positions.map((position) => {
    const x = plot.offsetLeft + position * plot.offsetWidth;
    const column = canvas.getContext("2d").getImageData(x, 0, 1, canvas.height);
    const pixels = new DataView(column.data.buffer);
    for (let y = 0; y < canvas.height; y += 1) {
      const isLine = [16, 8, 0].every((shift, channel) =>
        Math.abs(pixels.getUint8(4 * y + channel) - (wanted >> shift & 255)) < 40);
      if (isLine) return 1 - (y - plot.offsetTop) / plot.offsetHeight;
    }
    return null;
  });
}"""
"""Finds a line's height at some positions, both as shares of the plot. None means no line."""


def test_ordinary_payments_stay_visible_beside_a_payroll(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    wallet.pay(wallet.open("wage-payer", "10"), wallet.open("wage-payee"), "1.00", "wage-1")
    visit.expected = "willReadFrequently"
    visit.page.add_init_script(
        """const thirds = (...values) => values.flatMap((each) => Array(500).fill(each));
        const times = Array.from({ length: 1500 }, (_, i) => Date.now() / 1000 - 1500 + i);
        const latency = thirds(5, 5, 5);
        const samples = [times, thirds(15, 55000, 0), thirds(0, 0, 2), latency, latency];
        sessionStorage.setItem("samples", JSON.stringify(samples));"""
    )
    chart = visit.go().locator("time-chart").first
    expect(chart.locator("canvas")).to_be_visible()
    ordinary, payroll, outage = chart.evaluate(LINE_HEIGHTS, ["--accent", [0.15, 0.5, 0.8]])
    assert outage < 0.05
    assert 0.25 < ordinary < 0.5
    assert 0.8 < payroll < 1
    no_rejections, rejections = chart.evaluate(LINE_HEIGHTS, ["--bad", [0.15, 0.8]])
    assert no_rejections is None
    assert rejections > 0.05
    expect(chart).to_contain_text("logarithmic scale")


SCALED: Final[list[tuple[Sequence[int | None], float]]] = [
    ([], 10),
    ([0, None, 0], 10),
    ([10, 20], 23),
    ([10, 10, 900, 10, 10], 30),  # a spike in a young chart
    ([10] * 60 + [900] * 10 + [10] * 11, 30),  # a longer one
    ([10] * 600 + [900] * 3, 1035),  # it may be more than a spike
    ([10] * 600 + [900, 10] * 3, 1035),
    ([10] * 600 + [900] * 60 + [10] * 600, 1035),  # it was more than a spike
]
"""Values of a line, one for each second, and the top of the scale that shows them."""


def test_a_spike_does_not_flatten_a_chart_and_gaps_stay_gaps(visit: Visit) -> None:
    page = visit.go()
    tops = page.evaluate(
        f"""async (lines) => {{
            const {{ scaleTop }} = {module("time_chart")};
            return lines.map(line => scaleTop([line, [0, null]]));
        }}""",
        [line for line, _ in SCALED],
    )
    assert tops == [pytest.approx(top) for _, top in SCALED]
    ranges = page.evaluate(
        f"""async () => {{
            const {{ timeRange, wholeScale }} = {module("time_chart")};
            return [timeRange([100]), timeRange([100, 200]), wholeScale([0, 0]), wholeScale([-10])];
        }}"""
    )
    assert ranges == [[40, 100], [100, 200], [0, 1], [-11, 0]]
    drawn = page.evaluate(
        f"""async () => {{
            const {{ withPoint }} = {module("status")};
            const points = [[100, 1], [101, 2], [3700, 3], [3701, 4], [3761, 5]];
            return points.reduce(withPoint, [[], []]);
        }}"""
    )
    assert drawn == [[3700, 3701, 3702, 3761], [3, 4, None, 5]]


def test_partitions_have_leaders_and_intact_chains(visit: Visit, wallet: BrowsedWallet) -> None:
    wallet.open("seen-in-system")
    page = visit.go("system")
    rows = page.get_by_role("region", name="Partitions", exact=True).locator("tbody tr")
    expect(rows.locator("td:last-child")).to_have_text([re.compile("intact, at [0-9a-f]{8}")] * 2)
    partition, leader, _, epoch, tip, reader, read_to, lag, *_ = rows.first.locator(
        "td"
    ).all_inner_texts()
    assert (partition, lag) == ("0", "0")
    assert "none" not in {leader, reader}
    assert int(epoch.replace(",", "")) >= 1
    assert tip == read_to
    groups = page.get_by_role("region", name="Groups", exact=True).locator("tbody tr")
    expect(groups.first.locator("td")).to_have_text(["0-1", re.compile(leader), re.compile(reader)])


def test_unfinished_transfers_are_not_called_none_without_a_reader(
    visit: Visit, wallet: BrowsedWallet
) -> None:
    visit.expected = "status of 503"
    page = visit.go("system")
    unfinished = page.get_by_role("region", name="Unfinished transfers")
    expect(unfinished).to_contain_text("None.")
    with wallet.no_reader():
        expect(unfinished).to_contain_text("Not shown: a partition has no reader.")
    expect(unfinished).to_contain_text("None.")


@pytest.mark.parametrize("width", [1280, 390])
@pytest.mark.parametrize("address", CHANGING)
def test_nothing_moves_while_transfers_are_made(
    visit: Visit, wallet: BrowsedWallet, address: str, width: int
) -> None:
    """Controls, cards, columns and rows keep their positions and sizes."""
    payer = wallet.open(wallet.id_in(0, f"place-payer-{address}{width}"), "1000000")
    payee = wallet.open(wallet.id_in(0, f"place-payee-{address}{width}"))
    for index in range(8):
        wallet.pay(payer, payee, "1.00", f"p{index}")  # unlike later ids, too short to elide
    rows, number = CHANGING[address]
    visit.page.set_viewport_size({"width": width, "height": 800})
    page = visit.go(address)
    expect(page.locator(".card:not(.totals) tbody tr")).to_have_count(rows)
    changing = page.locator(number).first
    expect(changing).to_have_text(re.compile(r"\d"))
    expect(page.get_by_text("Not shown")).to_be_hidden()  # a reader responds by now
    positions = """() => [...document.querySelectorAll("header *, h1, .card, th, tbody tr, footer")]
        .map(each => { const { x, y, width, height } = each.getBoundingClientRect();
            return [each.className, x, y, width, height].join(" ") })"""
    before = page.evaluate(positions)
    with load(wallet, payer, payee, pause_s=0.005):
        for _ in range(5):
            shown = changing.inner_text()
            expect(changing).not_to_have_text(shown)
            assert page.evaluate(positions) == before
