"""The threads of a run. Processes die in the middle of their work.

Python tells of each file that is made, renamed or deleted, right before that happens. So a process
can die between any two changes of files, and changes nothing more.
"""

import os
import sys
from collections import Counter
from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any, Final, TypeVar

from infra.broker.archive import Archive
from infra.storage.partition_store import PartitionStore
from simulation.cases import ARCHIVED, MERGED, SEALED, killed
from simulation.loop import Killed
from simulation.processes import PRESENT, Process

_CASES: Final[dict[Any, str]] = {
    PartitionStore.store: SEALED,
    PartitionStore.merge: MERGED,
    Archive.store: ARCHIVED,
}
_CHANGES_MAX: Final = 6
"""Changes of files until a process dies. One piece of work makes two to six."""

_T = TypeVar("_T")


class Threads:
    """The threads of all processes. For each kind of work, a process dies once in its middle."""

    working: "Threads | None" = None
    """The threads of the run that works now. Python keeps an audit hook for ever."""

    def __init__(self, kill: Callable[[Process], None], cases: Counter[str], rng: Random) -> None:
        self._kill = kill
        self._cases = cases
        self._left = {case: rng.randint(1, _CHANGES_MAX) for case in _CASES.values()}
        """Changes of files until a process dies in this kind of work. Negative after that."""
        self._case = ""
        self._has_changed = self._is_dead = False

    def do(self, work: Callable[..., _T], *arguments: Any) -> _T:
        """Do some work. Raise Killed if its process dies meanwhile."""
        method = work.args[0] if isinstance(work, partial) else work  # to_thread has wrapped it
        method = method.func if isinstance(method, partial) else method
        self._case = _CASES.get(getattr(method, "__func__", None), "")
        if not self._case:
            return work(*arguments)
        self._has_changed = self._is_dead = False
        Threads.working = self
        try:
            result = work(*arguments)
        except Killed:
            self._cases[killed(self._case)] += 1
            self._kill(PRESENT.get())
            raise
        finally:
            Threads.working = None
        self._cases[self._case] += self._has_changed
        return result

    def before_change(self) -> None:
        """Count a change of a file. Raise Killed if the process is dead."""
        self._has_changed = True
        self._left[self._case] -= 1
        self._is_dead |= self._left[self._case] == 0
        if self._is_dead:
            raise Killed


def _note(event: str, arguments: tuple[Any, ...]) -> None:
    if Threads.working is not None and (
        event in {"os.rename", "os.remove"} or (event == "open" and arguments[2] & os.O_CREAT)
    ):
        Threads.working.before_change()


sys.addaudithook(_note)
