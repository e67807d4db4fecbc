"""The clients of each module's `cluster`, and tables of what each event cost them."""

import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.e2e import bounds
from tests.e2e.availability.schedule import ScheduledBank
from tests.e2e.clients.costs import terminal
from tests.e2e.logs import is_unexplained
from tests.k8s.clients import PAUSE_S, RATE, Clients
from tests.k8s.cluster import Cluster

_CLIENTS = pytest.StashKey[list[Clients]]()


@pytest.fixture(scope="session")
def all_clients(pytestconfig: pytest.Config) -> Iterator[list[Clients]]:
    """Check the bad seconds after the last test, so that an exceeded bound stops no other trial."""
    everyone = pytestconfig.stash.setdefault(_CLIENTS, [])
    yield everyone
    costs = [each for clients in everyone for each in clients.bank.costs if each[0] != "nothing"]
    excessive = bounds.exceeded(costs, bounds.KUBERNETES)
    assert not excessive, "\n".join(excessive)


@pytest.fixture(scope="module")
def clients(cluster: Cluster, all_clients: list[Clients]) -> Clients:
    clients = Clients(cluster, ScheduledBank(cluster.url, pause_s=PAUSE_S, rate=RATE))
    all_clients.append(clients)
    return clients


@pytest.fixture(autouse=True)
def no_crash(request: pytest.FixtureRequest) -> Iterator[None]:
    """Fail a test during which a service has aborted or crashed, and was restarted."""
    if "cluster" not in request.fixturenames:
        yield
        return
    cluster: Cluster = request.getfixturevalue("cluster")
    yield
    cluster.check_no_crash()


@pytest.fixture(autouse=True)
def kept_logs(request: pytest.FixtureRequest) -> Iterator[None]:
    """Keep the pods' logs if a test with clients fails, or if its clients stall for long."""
    if "clients" not in request.fixturenames:
        yield
        return
    clients: Clients = request.getfixturevalue("clients")
    began_unix_s = time.time()
    known = len(clients.bank.costs)
    failures = request.session.testsfailed
    yield
    has_stalled = any(is_unexplained(cost) for _, cost in clients.bank.costs[known:])
    if has_stalled or request.session.testsfailed > failures:
        logs = clients.cluster.logs_since(began_unix_s)
        Path(f"e2e-report.{began_unix_s:.0f}.log").write_text(f"{request.node.name}\n{logs}")


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    for clients in config.stash.get(_CLIENTS, []):
        tables = {"single requests": clients.bank.costs, "the Python client": clients.costs}
        for title, costs in tables.items():
            terminalreporter.section(f"what each event cost {title}")
            for line in terminal([each for each in costs if each[0] != "nothing"]):
                terminalreporter.write_line(line)
