"""All tests here share one S3 server, which the AWS_* variables name."""

import os
from collections.abc import Callable, Iterator

import pytest

from infra.storage.s3 import client
from tests.s3.seaweed import Seaweed


@pytest.fixture(scope="session")
def s3(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Seaweed]:
    server = Seaweed(tmp_path_factory.mktemp("s3"))
    with pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            patch.delenv(name)  # never use a developer's own account
        for name, value in server.variables.items():
            patch.setenv(name, value)
        try:
            server.start()
            yield server
        finally:
            server.kill()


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
