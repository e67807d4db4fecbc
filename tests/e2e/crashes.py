"""Notices the deaths that leave no line in a log: a lack of memory, and crashes in native code."""

import json
import os
import subprocess
import time
from tempfile import TemporaryFile
from typing import Final

from tests.support.restarts import CRASH_CODES

_WATCH_S_MAX: Final = 86_400
"""If a run is killed before it closes the watch, the command ends after this long."""


class CrashWatch:
    """Follows Docker's events, because a container's state forgets an exit at the restart."""

    def __init__(self, project: str) -> None:
        now_s = int(time.time())
        self._events = TemporaryFile()  # noqa: SIM115  # see `close`
        self._reported = 0
        """How many lines `take` has seen."""
        self._docker = subprocess.Popen(
            [
                *("docker", "events", "--format={{json .}}"),
                *(f"--since={now_s}", f"--until={now_s + _WATCH_S_MAX}"),
                *("--filter=event=oom", "--filter=event=die"),
                f"--filter=label=com.docker.compose.project={project}",
            ],
            stdin=subprocess.DEVNULL,
            stdout=self._events,
        )

    def take(self) -> list[str]:
        """Return a sentence for each crash since the last call."""
        size = os.fstat(self._events.fileno()).st_size
        *lines, _unfinished = os.pread(self._events.fileno(), size, 0).split(b"\n")
        crashes = []
        for event in map(json.loads, lines[self._reported :]):
            container = event["Actor"]["Attributes"]
            if event["Action"] == "oom":
                crashes.append(f"{container['name']} ran out of memory.")
            elif int(container.get("exitCode", 0)) in CRASH_CODES:
                crashes.append(f"{container['name']} crashed with {container['exitCode']}.")
        self._reported = len(lines)
        if self._docker.poll() is not None:
            crashes.append("`docker events` has ended, so a crash may have gone unnoticed.")
        return crashes

    def close(self) -> None:
        self._docker.kill()
        self._docker.wait()
        self._events.close()
