"""A real service exits at once after an exception that no code expects, wherever it is raised."""

import subprocess
import sys
from typing import Final

import pytest

from infra.fail_stop import ABORTING

pytestmark = pytest.mark.slow

SERVICE: Final = """
import asyncio, sys, threading
from infra.fail_stop import fail_stop, spawn
from infra.runtime.process import TaskGroup, TransientError, run_service, run_until

def fail():
    raise KeyError("nobody")

async def failing():
    fail()

class FailingCheck(type):
    def __instancecheck__(cls, error):
        fail()

async def idle():
    try:
        await asyncio.sleep(60)
    finally:
        print("cleaned up", flush=True)

async def failing_body():
    async with TaskGroup() as tasks:
        tasks.create_task(idle())
        await asyncio.sleep(0)
        fail()

async def end():
    await asyncio.sleep(0)
    raise TransientError("an expected error")

async def serve(stop):
    loop = asyncio.get_running_loop()
    async with TaskGroup() as tasks:
        tasks.create_task(idle())
        await asyncio.sleep(0)
        STATEMENT

run_service("test", serve)
"""


def run(statement: str) -> subprocess.CompletedProcess[str]:
    program = SERVICE.replace("STATEMENT", statement)
    command = [sys.executable, "-c", program]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)


@pytest.mark.parametrize(
    "statement",
    [
        "spawn(failing())",
        "spawn(failing(), expected=FailingCheck('Expected', (Exception,), {}))",
        "tasks.create_task(failing())",
        "await failing_body()",
        "await run_until(stop, idle(), failing())",
        "loop.call_soon(fail_stop(fail))",
        "threading.Thread(target=fail).start()",
    ],
)
def test_an_unexpected_error_ends_a_service_without_any_cleanup(statement: str) -> None:
    ended = run(statement)
    assert ended.returncode == 1
    assert ABORTING in ended.stderr
    assert ended.stderr.endswith("KeyError: 'nobody'\n")
    assert ended.stdout == ""


def test_a_service_survives_a_connections_error_and_cleans_up_after_an_expected_one() -> None:
    ended = run("loop.call_soon(fail); tasks.create_task(end())")
    assert ended.returncode == 1
    assert ABORTING not in ended.stderr
    assert "KeyError: 'nobody'" in ended.stderr
    assert ended.stdout == "cleaned up\n"
