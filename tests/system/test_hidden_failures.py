"""A failed assertion or an unplanned restart of a subprocess fails the test, whatever follows."""

from pathlib import Path

import pytest

from infra.fail_stop import ABORTING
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


@pytest.mark.parametrize(
    ("log", "plan"),
    [
        (f"CRITICAL {ABORTING}\n    Traceback:\n    KeyError: 7\nINFO ready\n", "KeyError: 7"),
        ("WARNING reader exited with code 1 and is restarted at once.\n", "reader exited"),
        ("WARNING reader was killed by SIGSEGV and is restarted at once.\n", "SIGSEGV"),
        ("WARNING reader is replaced, because it hangs\n", "reader is replaced"),
    ],
)
def test_a_restart_fails_the_test_unless_it_is_planned(log: str, plan: str, tmp_path: Path) -> None:
    killed = "WARNING writer was killed by SIGKILL and is restarted at once.\n"
    (tmp_path / "wallet.stderr").write_text(killed + log)
    stack = Stack(tmp_path / "wallet")
    with pytest.raises(AssertionError, match=plan):
        stack.plan_restarts("ready", "ValueError").end()
    stack.plan_restarts(plan).end()
