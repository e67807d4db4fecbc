"""An assertion that fails in a subprocess fails the test, even if a second attempt would pass."""

from pathlib import Path

import pytest

from tests.system.commands import run
from tests.system.embedded_stack import Stack

FAILS_ONCE = """
import os
if not os.path.exists(marker := __file__ + ".failed"):
    open(marker, "w").close()
    os.write(2, b"Traceback (most recent call last):\\nAssertionError: money doubled")
    os._exit(1)
"""


def test_a_command_that_crashes_is_not_retried(tmp_path: Path) -> None:
    (tmp_path / "sitecustomize.py").write_text(FAILS_ONCE)
    with pytest.raises(AssertionError, match="money doubled"):
        run("--version", PYTHONPATH=str(tmp_path))


def test_an_assertion_in_the_log_of_a_restarted_process_fails_the_test(tmp_path: Path) -> None:
    (tmp_path / "logs").mkdir()
    (tmp_path / "logs" / "writer.log").write_text("AssertionError: money doubled\nepoch 2 opened\n")
    with pytest.raises(AssertionError, match="money doubled"):
        Stack(tmp_path).end()
