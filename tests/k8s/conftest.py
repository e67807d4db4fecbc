"""The clients of each module's `cluster`, and tables of what each event cost them."""

from typing import Any

import pytest

from tests.e2e.availability.schedule import ScheduledBank
from tests.e2e.clients.costs import terminal
from tests.k8s.clients import PAUSE_S, RATE, Clients
from tests.k8s.cluster import Cluster

_CLIENTS = pytest.StashKey[list[Clients]]()


@pytest.fixture(scope="module")
def clients(cluster: Cluster, pytestconfig: pytest.Config) -> Clients:
    clients = Clients(cluster, ScheduledBank(cluster.url, pause_s=PAUSE_S, rate=RATE))
    pytestconfig.stash.setdefault(_CLIENTS, []).append(clients)
    return clients


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    for clients in config.stash.get(_CLIENTS, []):
        tables = {"single requests": clients.bank.costs, "the Python client": clients.costs}
        for title, costs in tables.items():
            terminalreporter.section(f"what each event cost {title}")
            for line in terminal([each for each in costs if each[0] != "nothing"]):
                terminalreporter.write_line(line)
