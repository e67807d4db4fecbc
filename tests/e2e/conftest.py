"""The cluster of the end-to-end tests, and a table of what each fault cost its clients."""

import asyncio
import secrets
from collections.abc import AsyncIterator, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from tests.e2e.clients.costs import Cost, terminal
from tests.e2e.clients.load import PacedBank, connected
from tests.e2e.cluster import Cluster, gateway, missing_for_docker
from tests.e2e.logs import is_unexplained, keep_logs
from tests.s3.seaweed import SECRET, running_seaweed
from tests.system.bank import open_accounts

_COSTS = pytest.StashKey[list[tuple[str, Cost]]]()


@dataclass
class Ground:
    """The cluster that all tests share until one of them fails."""

    cluster: Cluster
    books: PacedBank
    """Every outcome that its clients have received."""
    failures: int = 0
    """Failed tests before it was started."""


def require_docker() -> None:
    if lack := missing_for_docker():
        pytest.fail(f"The end-to-end tests run on docker compose, and {lack}.")


@pytest.fixture(scope="session")
def first_ground() -> Iterator[Ground]:
    """Start a cluster. At the end, remove everything except for the images."""
    require_docker()
    cluster = Cluster(f"ewallet-e2e-{secrets.token_hex(4)}")
    cluster.build()
    try:
        cluster.up()
        yield Ground(cluster, PacedBank(cluster.url))
    finally:
        cluster.down(forget=True)


@pytest.fixture(scope="session")
def bucket_access(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    """Run an S3 server for as long as a cluster may use it. Readers may only read."""
    require_docker()
    with running_seaweed(tmp_path_factory.mktemp("s3"), gateway()) as server:
        yield server.variables | {
            "READER_ACCESS_KEY_ID": "reader",
            "READER_SECRET_ACCESS_KEY": SECRET,
        }


@pytest.fixture
def ground(first_ground: Ground, request: pytest.FixtureRequest) -> Iterator[Ground]:
    """Return the cluster, or a new one if the last attempt failed and may have left a fault.

    A quarantine or a crash fails the test by an assertion, so CI doesn't retry its timeout.
    """
    ground, failures = first_ground, request.session.testsfailed
    is_retry = getattr(request.node, "execution_count", 1) > 1  # its first attempt isn't counted
    if failures > ground.failures or is_retry:
        ground.failures = failures
        ground.cluster.down(forget=True)
        ground.cluster.up()
        ground.books = PacedBank(ground.cluster.url)
    yield ground
    ground.cluster.check_no_hidden_failure()


@pytest.fixture
def cluster(ground: Ground) -> Cluster:
    return ground.cluster


@pytest.fixture
def books(ground: Ground) -> PacedBank:
    return ground.books


@pytest.fixture
async def session(
    cluster: Cluster, books: PacedBank, request: pytest.FixtureRequest
) -> AsyncIterator[aiohttp.ClientSession]:
    """Open a session of clients whose accounts are open.

    The logs of a failed test and of a long stall are kept. A fault test ends with `ewallet verify`.
    """
    known, failures = len(books.costs), request.session.testsfailed
    async with connected() as session:
        await open_accounts(cluster.url)
        yield session
    costs = books.costs[known:]
    request.config.stash.setdefault(_COSTS, []).extend(costs)
    has_failed = request.session.testsfailed > failures
    if has_failed or any(is_unexplained(cost) for _, cost in costs):
        keep_logs(cluster, books, request.node.name, Path("e2e-report"))
    if not has_failed and request.node.get_closest_marker("faults"):
        await asyncio.to_thread(cluster.verify)


@pytest.fixture
def reported_costs(pytestconfig: pytest.Config) -> list[tuple[str, Cost]]:
    """Return the rows of the final table, to which a test with a cluster of its own may add."""
    return pytestconfig.stash.setdefault(_COSTS, [])


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Run a test with a cluster of its own before the shared one starts and competes for CPU."""
    items.sort(key=lambda item: "ground" in getattr(item, "fixturenames", ()))


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    costs = config.stash.get(_COSTS, [])
    if not costs:
        return
    terminalreporter.section("what each fault cost")
    for line in terminal(costs):
        terminalreporter.write_line(line)
