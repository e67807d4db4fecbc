"""The alerts and the dashboard, on a real Prometheus that scrapes a real wallet."""

import math
import os
import re
import signal
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

import pytest

from ewallet_client import RejectedError, WalletClient
from tests.monitoring.files import ALERTS, QUERIES, promtool
from tests.monitoring.prometheus import (
    Prometheus,
    Sample,
    copy_configuration,
    get,
    running_prometheus,
)
from tests.system.embedded_stack import Stack

pytestmark = [pytest.mark.external, pytest.mark.server]

ACCOUNTS: Final = [f"account-{number}" for number in range(8)]
TRANSFERS: Final = 200
WINDOW_S: Final = 3_600
"""Longer than the whole run."""

COMPLETED: Final = 'ewallet_transfers_total{outcome="completed"}'
DEPEND_ON_THE_MACHINE: Final = {
    "EwalletDiskFull",
    "EwalletDiskLow",
    "EwalletMemoryHigh",
    "EwalletProcessStalling",
}
SELECTORS: Final = {
    selector
    for rule in ALERTS.values()
    for selector in re.findall(r"\b(?:up|ewallet_\w+)(?:\{.*?\})?", rule["expr"])
    # This wallet has no such series.
    if not re.search("certificate|[-_]backup|webhook|round_trip|fsync|watchdog", selector)
}


@pytest.fixture(scope="module")
def wallet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stack]:
    """Return a wallet with two proxies, and with one writer, reader and NATS server."""
    data = tmp_path_factory.mktemp("monitored") / "wallet"
    stack = Stack(data, EWALLET_PARTITIONS="2", EWALLET_PROXIES="2")
    try:
        yield stack.start()
    finally:
        stack.end()


@pytest.fixture(scope="module")
def prometheus(wallet: Stack, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Prometheus]:
    """Return a Prometheus that has seen the wallet before and after some load.

    It scrapes the wallet under two names, so it has every series twice, as in a cluster.
    """
    port = wallet.url.rpartition(":")[2]
    targets = [f"127.0.0.1:{port}", f"localhost:{port}"]
    with running_prometheus(tmp_path_factory.mktemp("prometheus"), targets) as server:
        server.until(f"count({COMPLETED}) == 4")
        with WalletClient(wallet.url) as client:
            for account in ACCOUNTS:
                client.open_account(account, "USD", "1000.00")
            for number in range(TRANSFERS):
                payer, payee = (ACCOUNTS[(number + step) % len(ACCOUNTS)] for step in (0, 1))
                client.transfer(payer, payee, "1.00", "USD", f"transfer-{number}")
            with suppress(RejectedError):
                client.transfer(ACCOUNTS[0], ACCOUNTS[1], "5000.00", "USD", "too-much")
        server.until(f"sum({COMPLETED}) >= {2 * TRANSFERS}")
        yield server


def _expanded(query: str) -> str:
    """Replace the variables of a query, as Grafana does."""
    return query.replace("$job", "ewallet").replace("$__rate_interval", f"{WINDOW_S}s")


def _has_numbers(samples: list[Sample]) -> bool:
    return any(math.isfinite(each.value) for each in samples)


def test_promtool_accepts_the_configuration(tmp_path: Path) -> None:
    promtool("check", "config", copy_configuration(tmp_path))


@pytest.mark.usefixtures("prometheus")
def test_promtool_accepts_a_scrape(wallet: Stack) -> None:
    promtool("check", "metrics", stdin=get(f"{wallet.url}/metrics"))


@pytest.mark.parametrize(("title", "query"), QUERIES, ids=[title for title, _ in QUERIES])
def test_every_panel_shows_each_series_once(prometheus: Prometheus, title: str, query: str) -> None:
    samples = prometheus.until(_expanded(query), _has_numbers)
    assert [each for each in samples if "instance" in each.labels] == [], title


def test_the_dashboard_shows_the_rate_of_what_was_sent(prometheus: Prometheus) -> None:
    # `rate` extrapolates beyond the last sample, by at most 1.1 of these 7 intervals.
    prometheus.until(f"count(count_over_time({COMPLETED}[{WINDOW_S}s]) >= 8) == 4")
    (rate,) = prometheus.query(_expanded(dict(QUERIES)["Completed transfers"]))
    assert TRANSFERS <= round(rate.value * WINDOW_S) <= 1.2 * TRANSFERS


@pytest.mark.parametrize("selector", sorted(SELECTORS))
def test_every_selector_of_an_alert_matches_a_series(prometheus: Prometheus, selector: str) -> None:
    assert prometheus.until(selector)


@pytest.mark.parametrize("name", ALERTS)
def test_a_healthy_wallet_raises_no_alert(prometheus: Prometheus, name: str) -> None:
    """On a busy machine a process may miss a scrape, which is what `for` tolerates."""
    prometheus.until(ALERTS[name]["expr"], lambda found: name in DEPEND_ON_THE_MACHINE or not found)


@pytest.mark.parametrize(
    ("role", "name", "partitions"),
    [
        ("writer", "EwalletNoWriter", ["0", "1", "coordinator"]),
        ("reader", "EwalletNoReader", ["0", "1"]),
    ],
)
def test_a_frozen_process_raises_its_alert_until_it_resumes(
    wallet: Stack, prometheus: Prometheus, role: str, name: str, partitions: list[str]
) -> None:
    alerts = f'ALERTS{{alertname="{name}"}}'  # pending or firing
    (pid,) = wallet.pids(role)
    os.kill(pid, signal.SIGSTOP)
    try:
        prometheus.until(
            alerts, lambda found: sorted(each.labels["partition"] for each in found) == partitions
        )
    finally:
        os.kill(pid, signal.SIGCONT)
    prometheus.until(alerts, lambda found: not found)
