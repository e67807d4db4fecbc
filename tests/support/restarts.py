"""Finds the restarts that no test has caused.

A supervisor restarts a process that has met a bug, and clients retry. So a test would see only a
delay, or a timeout that CI retries.
"""

import re
import signal
from collections.abc import Collection
from typing import Final

from ewallet.host.child import RESTARTED
from infra.fail_stop import ABORTING

CRASH_CODES: Final = frozenset(
    128 + each
    for each in (signal.SIGILL, signal.SIGABRT, signal.SIGBUS, signal.SIGFPE, signal.SIGSEGV)
)
"""The exit codes of a container whose process has crashed in native code, and so logged nothing."""

PLANNED_WITHOUT_BACKUP_FOLDER: Final = "backup exited with code 78 .* There is no folder"
PLANNED_ON_A_FULL_DISK: Final = (
    "No space left on device",
    "(writer|reader|backup) exited with code 1 ",
    "nats-server is replaced, because it has stopped storing",
)

_REPORT: Final = re.compile(
    rf"""
    ^.*(?:
        {re.escape(ABORTING)}
      | (?<!by\ SIGKILL\ ){re.escape(RESTARTED)}  # a test sent that signal, or the next line did
      | is\ replaced,\ because
    ).*
    (?:\n\ .*)*  # a traceback is indented
    """,
    re.VERBOSE | re.MULTILINE,
)


def unplanned_restarts(log: str, planned: Collection[str] = ()) -> list[str]:
    """Return each abort in a log with its traceback, and each restart that `ewallet up` reports.

    Leave out those in which one of the regular expressions `planned` is found.
    """
    reports: list[str] = _REPORT.findall(log)
    return [each for each in reports if not any(re.search(plan, each) for plan in planned)]
