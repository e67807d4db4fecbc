"""Every fault test of an embedded wallet ends with `ewallet verify`."""

from collections.abc import Iterator

import pytest

from tests.system.embedded_stack import Stack


@pytest.fixture
def stack(stack: Stack) -> Iterator[Stack]:
    """Return a stack whose history is verified at the end, whether it still runs or not."""
    yield stack
    verified = stack.verify()
    assert verified.returncode == 0, verified.stdout + verified.stderr
