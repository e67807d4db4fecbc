"""Simulated background threads, with crash points between file operations.

Python raises an audit event (PEP 578) just before a file is created, renamed or deleted. The hook
here can therefore kill a process between any two such operations and block all later ones.
"""

import os
import sys
from collections import Counter
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any, Final

from backup.service.waiting import hedged_upload
from infra.backup.archive import Archive
from infra.storage.partition_store import PartitionStore
from simulation.cases import ARCHIVED, COMPACTED, FLUSHED, UPLOAD_HEDGED, killed
from simulation.loop import Killed
from simulation.processes import Process, current_life

_CASES: Final[dict[Any, str]] = {
    PartitionStore.store: FLUSHED,
    PartitionStore.merge: COMPACTED,
    Archive.store: ARCHIVED,
}
_CHANGES_MAX: Final = 6
"""Maximum number of file operations before the crash. One job performs two to six."""


class Threads:
    """Runs the background jobs of all processes, and crashes one process during each job kind."""

    working: Threads | None = None
    """The instance that is running a job. Global, because an audit hook cannot be removed."""

    def __init__(self, kill: Callable[[Process], None], cases: Counter[str], rng: Random) -> None:
        self._kill = kill
        self._cases = cases
        self._left = {case: rng.randint(1, _CHANGES_MAX) for case in _CASES.values()}
        """File operations left until the crash, per job kind. Negative after the crash."""
        self._case = ""
        self._has_changed = self._is_dead = False

    def do[T](self, work: Callable[..., T], *arguments: Any) -> T:
        """Run a job. Raise Killed if its process crashes partway through."""
        self._case = _CASES.get(getattr(_unwrapped(work), "__func__", None), "")
        life = current_life()
        if not self._case or life is None or life.gone.is_set():  # a split is no process
            return work(*arguments)
        self._has_changed = self._is_dead = False
        Threads.working = self
        try:
            result = work(*arguments)
        finally:
            Threads.working = None
            if self._is_dead:  # an injected error may have replaced Killed while the job unwound
                self._cases[killed(self._case)] += 1
                self._kill(life.process)
                raise Killed
        self._cases[self._case] += self._has_changed
        return result

    def outlives_caller(self, work: Callable[..., Any]) -> bool:
        """Return whether an abandoned job still runs. The slower of two hedged uploads does."""
        life = current_life()
        is_upload = getattr(_unwrapped(work), "__module__", "") == hedged_upload.__name__
        if not is_upload or life is None or life.gone.is_set():
            return False
        self._cases[UPLOAD_HEDGED] += 1
        return True

    def before_change(self) -> None:
        """Count a file operation. Raise Killed if the process has crashed."""
        self._has_changed = True
        self._left[self._case] -= 1
        self._is_dead |= self._left[self._case] == 0
        if self._is_dead:
            raise Killed


def _unwrapped(work: Callable[..., Any]) -> object:
    method = work.args[0] if isinstance(work, partial) else work  # to_thread has wrapped it
    return method.func if isinstance(method, partial) else method


def _note(event: str, arguments: tuple[Any, ...]) -> None:
    if Threads.working is not None and (
        event in {"os.rename", "os.remove"} or (event == "open" and arguments[2] & os.O_CREAT)
    ):
        Threads.working.before_change()


sys.addaudithook(_note)
