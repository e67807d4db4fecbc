"""A test that hangs fails alone, and its report says where it waited."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Final

import pytest

ROOT: Final = Path(__file__).parent.parent

# Each test sets the guard's timer to expire at once, so that nothing here depends on a duration.
HANGING_TESTS: Final = """
import asyncio, signal, time

def expire():
    assert signal.setitimer(signal.ITIMER_REAL, 0.001)[0] > 0, "the guard is off"

def test_polls():
    expire()
    while True:
        time.sleep(0.01)

async def wait_for_nothing():
    await asyncio.Event().wait()  # the line that hangs

async def busy_service():
    expire()
    while True:
        time.sleep(0.01)

async def test_waits_while_another_task_runs():
    service = asyncio.create_task(busy_service())
    await wait_for_nothing()

async def test_goes_on():
    await asyncio.sleep(0)
"""


@pytest.mark.slow
def test_a_hang_fails_only_its_test_and_names_the_line(tmp_path: Path) -> None:
    (tmp_path / "test_hanging.py").write_text(HANGING_TESTS)
    options = (
        "-p tests.support.hang_guard -p asyncio -o asyncio_mode=auto -o faulthandler_timeout=600"
    )
    ended = subprocess.run(
        [sys.executable, "-m", "pytest", *options.split()],
        cwd=tmp_path,
        env=os.environ
        | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PYTEST_ADDOPTS": ""},
        capture_output=True,
        text=True,
        check=False,
    )
    assert "2 failed, 1 passed" in ended.stdout
    assert ended.stdout.count("HangError: the test has not ended after 400 s") >= 2
    assert "# the line that hangs" in ended.stdout
