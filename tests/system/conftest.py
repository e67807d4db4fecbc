"""Fixtures of the system tests."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.system.bank import PROTOCOLS
from tests.system.embedded_stack import Stack


@pytest.fixture
def stack(tmp_path: Path) -> Iterator[Stack]:
    """Return a stack that is not started yet. At the end, stop all its processes."""
    stack = Stack(tmp_path / "wallet")
    yield stack
    stack.end()


@pytest.fixture(scope="session")
def wallet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stack]:
    """Return a running wallet with two partitions, which tests share and must not damage.

    They are in the group "running wallet", so that one process of pytest runs them all.
    """
    stack = Stack(tmp_path_factory.mktemp("running") / "wallet", EWALLET_PARTITIONS="2")
    stack.configure(EWALLET_PROXIES="2", EWALLET_COORDINATION_CHOICES=",".join(PROTOCOLS))
    try:
        yield stack.start()
        stack.stop()
    finally:
        stack.end()
