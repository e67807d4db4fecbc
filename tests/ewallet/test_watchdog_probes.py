"""Writers learn from a watchdog how long its server's disk takes."""

import socket
import subprocess
import sys
from pathlib import Path
from typing import Final

import pytest

from infra.broker.nats.monitoring import read_fsync_us
from tests.polling import until

pytestmark = pytest.mark.slow

PROBES: Final = """
import pathlib, socket, sys
from ewallet.watchdog.probes import Probes

probes = Probes("a", {}, pathlib.Path(sys.argv[1]), "http://127.0.0.1:1")
probes.start(socket.socket(fileno=int(sys.argv[2])))
sys.stdin.read()
"""
"""Probes run until their process exits."""


def test_a_watchdog_reports_the_time_of_an_fsync_while_it_runs(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        host, port = listener.getsockname()
        command = [sys.executable, "-c", PROBES, str(tmp_path), str(listener.fileno())]
        with subprocess.Popen(command, stdin=subprocess.PIPE, pass_fds=[listener.fileno()]):
            until(lambda: read_fsync_us(host, port), bool)
    assert read_fsync_us(host, port) is None
