"""Runs the CLI in subprocesses."""

import os
import subprocess
import sys
import time
from typing import Final

from click.testing import CliRunner, Result

from ewallet.cli.main import main

COMMAND_S_MAX: Final = 240.0
"""Hang guard."""


def environment(**settings: str) -> dict[str, str]:
    """Return the environment with its EWALLET_* and OTEL_* variables replaced by these."""
    inherited = {
        name: value
        for name, value in os.environ.items()
        if "EWALLET" not in name and "OTEL" not in name
    }
    return inherited | settings


def run(*words: object, stdin: str = "", **settings: str) -> subprocess.CompletedProcess[str]:
    """Run a command, retrying if NATS timed out."""
    deadline_s = time.monotonic() + COMMAND_S_MAX
    while True:
        ended = subprocess.run(
            [sys.executable, "-m", "ewallet", *map(str, words)],
            env=environment(**settings),
            input=stdin,
            capture_output=True,
            text=True,
            timeout=COMMAND_S_MAX,
            check=False,
        )
        assert "Traceback" not in ended.stderr, ended.stderr  # a crash exits with 1 as well
        if ended.returncode != (os.EX_UNAVAILABLE if words[0] == "verify" else 1):
            return ended
        if time.monotonic() > deadline_s:
            raise TimeoutError(ended.stderr)


def status_of(url: str, *options: str) -> Result:
    """Run `ewallet status` once, in this process. `run` would retry while it lists a problem."""
    forgotten = {name: None for name in os.environ if "EWALLET" in name}
    words = ["status", "--url", url, *options]
    return CliRunner().invoke(main, words, env=forgotten, catch_exceptions=False)


def ewallet(*words: object, stdin: str = "", **settings: str) -> str:
    """Run a command that must succeed, and return its output."""
    ended = run(*words, stdin=stdin, **settings)
    assert ended.returncode == 0, ended.stderr
    return ended.stdout
