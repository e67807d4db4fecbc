"""The wallet that the Kubernetes tests share, and tables of what each event cost its clients."""

import os
from collections.abc import Iterator
from typing import Any

import pytest

from tests.e2e.clients.costs import terminal
from tests.e2e.clients.load import PacedBank
from tests.k8s.clients import PAUSE_S, Clients
from tests.k8s.cluster import COMMANDS, Cluster

_CLIENTS = pytest.StashKey[Clients]()


@pytest.fixture(scope="session")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Install the chart. At the end, delete its namespace unless K8S_KEEP is set."""
    if missing := [each for each in COMMANDS if not os.environ.get(each)]:
        pytest.fail(f'Set {", ".join(missing)}: see "Test the chart" in docs/operate/kubernetes.md')
    cluster = Cluster(tmp_path_factory.mktemp("certificate"))
    try:
        cluster.install()
        yield cluster
    finally:
        if not os.environ.get("K8S_KEEP"):
            cluster.remove()


@pytest.fixture(scope="session")
def clients(cluster: Cluster, pytestconfig: pytest.Config) -> Clients:
    bank = PacedBank(cluster.url, pause_s=PAUSE_S)
    return pytestconfig.stash.setdefault(_CLIENTS, Clients(cluster, bank))


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    if clients := config.stash.get(_CLIENTS, None):
        tables = {"single requests": clients.bank.costs, "the Python client": clients.costs}
        for title, costs in tables.items():
            terminalreporter.section(f"what each event cost {title}")
            for line in terminal([each for each in costs if each[0] != "nothing"]):
                terminalreporter.write_line(line)
