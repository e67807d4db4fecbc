"""Runs examples/demo.py as a terminal would, and reads its output."""

import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.system.commands import environment
from tests.system.examples import ROOT


class Demo:
    """A running demo, which leads its own process group."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process

    def read_until(self, pattern: str) -> re.Match[str]:
        """Read lines until one matches. Fail if the demo ends first."""
        assert self.process.stdout is not None
        skipped = ""
        for line in self.process.stdout:
            if found := re.search(pattern, line):
                return found
            skipped += line
        raise AssertionError(f"The demo ended without printing {pattern}:\n{skipped}")

    def rest(self) -> str:
        """Read until the demo ends."""
        assert self.process.stdout is not None
        return "".join(self.process.stdout)


@contextmanager
def running_demo(temporary: Path, *options: str, **settings: str) -> Iterator[Demo]:
    """Run the demo with its data under `temporary`."""
    with subprocess.Popen(
        [sys.executable, "-u", ROOT / "examples" / "demo.py", *options],
        env=environment(TMPDIR=str(temporary), **settings),
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        process_group=0,
    ) as process:
        try:
            yield Demo(process)
        finally:
            process.terminate()
            process.communicate()
