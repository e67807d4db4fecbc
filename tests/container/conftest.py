"""The default image, a machine to run it on, and a bucket for its backup."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.container.machine import Machine, build_image
from tests.e2e.cluster import gateway, missing_for_docker
from tests.s3.seaweed import running_seaweed


@pytest.fixture(scope="session")
def image() -> None:
    if missing := missing_for_docker():
        pytest.fail(missing)
    build_image()


@pytest.fixture
def machine(tmp_path: Path) -> Iterator[Machine]:
    machine = Machine(tmp_path)
    yield machine
    machine.destroy()


@pytest.fixture
def bucket_access(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    with running_seaweed(tmp_path_factory.mktemp("s3"), gateway()) as server:
        yield server.variables
