"""Runs nats-server as a child process, except while the verdict is that it should be out.

To a service manager, the watchdog behaves like the server: it passes signals on, and exits when the
server exits by itself.
"""

import logging
import os
import signal
import subprocess
import time
from collections.abc import Sequence
from typing import Final

from ewallet.host.parent_death import die_with
from ewallet.watchdog.decision import Reason, Verdict, reason_to_be_out
from ewallet.watchdog.probes import Probes

_log = logging.getLogger(__name__)

_TICK_S: Final = 0.1
_STOP_SIGNALS: Final = (signal.SIGINT, signal.SIGTERM, signal.SIGUSR2)
_OTHER_SIGNALS: Final = (signal.SIGHUP, signal.SIGUSR1)
_KILLED_BY: Final = 128
"""As in a shell, the exit code after a fatal signal is this plus its number."""


class Guard:
    """The parent process of one NATS server."""

    def __init__(self, command: Sequence[str], probes: Probes) -> None:
        """Start the server. Raise OSError if `command` can't be run."""
        self._command = command
        self._probes = probes
        self._out_for: Reason | None = None
        self._is_stopping = False
        self._signals: list[int] = []
        for number in (*_STOP_SIGNALS, *_OTHER_SIGNALS):
            signal.signal(number, lambda received, _: self._signals.append(received))
        self._server = self._start()

    def run(self) -> int:
        """Block until the server has exited or was told to stop, and return its exit code."""
        verdict = Verdict()
        while True:
            time.sleep(_TICK_S)
            self._pass_on_signals()
            code = self._server.poll()
            if self._out_for is not None and self._is_stopping:
                return 0
            if self._out_for is None and code is not None:
                return code if code >= 0 else _KILLED_BY - code
            evidence = self._probes.evidence(self._out_for)
            verdict = verdict.after(reason_to_be_out(evidence), time.monotonic())
            if verdict.reason is None:
                # A killed process lingers, with its ports, for as long as it waits for the disk.
                if code is not None:
                    self._bring_back()
            elif self._out_for is None:
                self._take_out(verdict.reason)

    def _start(self) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            self._command,
            preexec_fn=die_with(os.getpid()),  # noqa: PLW1509  # it takes no lock
        )

    def _pass_on_signals(self) -> None:
        while self._signals:
            number = self._signals.pop(0)
            self._is_stopping |= number in _STOP_SIGNALS
            self._server.send_signal(number)

    def _take_out(self, reason: Reason) -> None:
        self._server.kill()  # a handover would need the disk or the link, and so might the log
        self._out_for = reason
        self._probes.forget_health()
        _log.warning(
            "This NATS server is taken out, because %s and the others are healthy. It returns"
            " by itself once that is repaired.",
            reason.value,
        )

    def _bring_back(self) -> None:
        self._probes.forget_health()
        self._server = self._start()
        self._out_for = None
        _log.info("This NATS server returns: its fault is over, or the others may need it.")
