"""A log that can't be written doesn't stop its service."""

import os
import subprocess
import sys
from typing import Final

import pytest

LINES: Final = 15_000
SERVICE: Final = f"""
import logging
from infra.runtime.process import FatalError, run_service, signal_ready

async def serve(stop):
    for number in range({LINES}):
        logging.warning("%s line %d", 500 * "x", number)
    signal_ready()
    raise FatalError("the last word")

run_service("service", serve)
"""


@pytest.mark.slow
def test_a_service_whose_log_stalls_goes_on_and_keeps_the_first_lines_in_order() -> None:
    with subprocess.Popen(
        [sys.executable, "-c", SERVICE], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True
    ) as service:
        assert service.stdout is not None
        assert service.stderr is not None
        assert service.stdout.readline() == "ready\n"  # nobody has read the log's pipe yet
        *lines, last = service.stderr.read().splitlines()
    assert (service.returncode, last) == (os.EX_CONFIG, "service: the last word")
    assert 10_000 <= len(lines) < LINES
    assert [int(line.split()[-1]) for line in lines[:10_000]] == list(range(10_000))
