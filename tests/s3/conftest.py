"""All tests here share one S3 server, which the AWS_* variables name."""

from collections.abc import Callable, Iterator

import pytest

from infra.storage.s3 import client
from tests.s3.seaweed import Seaweed, running_seaweed


@pytest.fixture(scope="session")
def s3(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Seaweed]:
    with running_seaweed(tmp_path_factory.mktemp("s3")) as server:
        yield server


@pytest.fixture(autouse=True)
def set_aws(s3: Seaweed, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[..., None]]:
    """Return a function that changes the AWS_* variables for this test, or resets them."""

    def change(**variables: str) -> None:
        for name, value in (s3.variables | {"AWS_TIMEOUT": "20s"} | variables).items():
            monkeypatch.setenv(name, value)
        client.cache_clear()

    change()
    yield change
    client.cache_clear()
