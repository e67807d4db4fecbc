"""The backup's location: a real folder, with the faults of a remote store and a log of changes."""

import asyncio
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import suppress
from contextvars import Context
from dataclasses import dataclass, field
from enum import Enum
from functools import partial
from io import BytesIO
from pathlib import Path
from random import Random
from typing import BinaryIO, Final, NamedTuple

from infra.backup.locations import Folder, Stat
from simulation.loop import Killed
from simulation.processes import Process, current_life

_FAULT_SHARES: Final = (0.0, 0.02, 0.08)
_PARTS_PER_CUT: Final = 10
"""Parts fail this much less often than other objects, or hardly a cut would succeed."""
_SLOW_SHARES: Final = (0.02, 0.1)
_SLOW_S: Final = (0.1, 0.5, 0.5, 3.0)
LATE_S_MAX: Final = 8.0
"""How long after its error a write may still take effect."""


class Change(NamedTuple):
    """An object that was stored, replaced or deleted."""

    name: str
    content: bytes | None
    """None for a deletion."""
    is_replacement: bool


class _Fault(Enum):
    LOST = "backup write failed"
    UNACKNOWLEDGED = "backup write stored despite an error"
    LATE = "backup write stored after its timeout"
    CRASH = "backup write followed by a crash"


class StorageFaults:
    """Decides what happens to the writes of the backup's processes, until the faults are over."""

    def __init__(
        self,
        rng: Random,
        faults: Counter[str],
        crash: Callable[[Process], None],
    ) -> None:
        self._rng = rng
        self.is_over = False
        self.cut_off: set[Process] = set()
        """The processes that can neither write to the location nor read its cuts and claims."""
        self.before_upload: list[Callable[[str], None]] = []
        """Each gets the name of each object that is about to be created, and may raise Paused."""
        self._faults = faults
        self._crash = crash
        self._fault_share = rng.choice(_FAULT_SHARES)
        self._slow_share = rng.choice(_SLOW_SHARES)

    def delay_s(self) -> float:
        """Return how much longer the running process's next blocking call takes."""
        if not self._strikes(self._slow_share):
            return 0.0
        self._faults["backup storage slow"] += 1
        return self._rng.choice(_SLOW_S) * self._rng.random()

    def check_reachable(self) -> None:
        """Raise OSError if the running process is cut off."""
        life = current_life()
        if life is not None and life.process in self.cut_off:
            raise OSError("the location is unreachable")

    def attempt(self, write: Callable[[], None], *, is_part: bool = False) -> None:
        """Carry out a write or deletion now, later or never.

        If a fault strikes, raise OSError, or Killed if the fault is a crash.
        """
        self.check_reachable()
        share = self._fault_share / _PARTS_PER_CUT if is_part else self._fault_share
        if not self._strikes(share):
            write()
            return
        fault = self._rng.choice(list(_Fault))
        self._faults[fault.value] += 1
        match fault:
            case _Fault.LOST:
                pass
            case _Fault.UNACKNOWLEDGED:
                write()
            case _Fault.LATE:
                late_s = LATE_S_MAX * self._rng.random()
                asyncio.get_running_loop().call_later(late_s, _arrive, write, context=Context())
            case _Fault.CRASH:
                write()
                life = current_life()
                assert life is not None
                self._crash(life.process)
                raise Killed
        raise OSError(fault.value)

    def _strikes(self, share: float) -> bool:
        life = current_life()
        if self.is_over or life is None or life.gone.is_set() or not life.process.writes_backup:
            return False
        return self._rng.random() < share


def _arrive(write: Callable[[], None]) -> None:
    with suppress(FileExistsError):  # a retry was faster
        write()


@dataclass(frozen=True)
class SimulatedFolder(Folder):
    """A `Folder` whose changes are logged, and may fail."""

    faults: StorageFaults = field(compare=False)
    changes: list[Change] = field(default_factory=list, compare=False)
    listeners: list[Callable[[Change], None]] = field(default_factory=list, compare=False)
    """Each is called right after a change, before any process can see it."""

    def write(
        self, journal: str, first: int | str, content: Sequence[bytes], *, replace: bool
    ) -> None:
        """See Location."""
        write = partial(super().write, journal, first, content, replace=replace)
        self.faults.attempt(partial(self._logged, f"{journal}/{first}", write), is_part=True)

    def upload(self, name: str, source: BinaryIO) -> None:
        """See Location."""
        for callback in self.faults.before_upload:
            callback(name)
        upload = partial(super().upload, name, BytesIO(source.read()))
        self.faults.attempt(partial(self._logged, name, upload))

    def replace(self, name: str, data: bytes) -> None:
        """See Location."""
        replace = partial(super().replace, name, data)
        self.faults.attempt(partial(self._logged, name, replace))

    def delete(self, name: str) -> None:
        """See Location."""
        delete = partial(super().delete, name)
        self.faults.attempt(partial(self._logged, name, delete))

    def get(self, name: str) -> bytes:
        """See Location."""
        self.faults.check_reachable()
        return super().get(name)

    def open(self, name: str) -> BinaryIO:
        """See Location."""
        self.faults.check_reachable()
        return super().open(name)

    def names(self, prefix: str, after: str = "") -> list[str]:
        """See Location."""
        self.faults.check_reachable()
        return super().names(prefix, after)

    def folders(self, prefix: str) -> list[str]:
        """See Location."""
        self.faults.check_reachable()
        return super().folders(prefix)

    def stats(self, prefix: str) -> dict[str, Stat]:
        """See Location. The times are left out, because they come from the real clock."""
        return {name: Stat(each.size_bytes, 0) for name, each in super().stats(prefix).items()}

    def copy_as_of(self, change_count: int, path: Path) -> Folder:
        """Create a folder with the objects that this one had after so many changes."""
        contents = {each.name: each.content for each in self.changes[:change_count]}
        for name, content in contents.items():
            (path / name).parent.mkdir(parents=True, exist_ok=True)
            if content is not None:
                (path / name).write_bytes(content)
        return Folder(path)

    def _logged(self, name: str, operation: Callable[[], None]) -> None:
        outside = Context()  # the log and its checks are safe from the errors of the process
        before = outside.run(self._content, name)
        try:
            operation()
        finally:  # a process may be killed after its write has taken effect
            outside.run(self._log, name, before)

    def _log(self, name: str, before: bytes | None) -> None:
        content = self._content(name)
        if content != before:
            change = Change(name, content, is_replacement=None not in (before, content))
            self.changes.append(change)
            for listener in self.listeners:
                listener(change)

    def _content(self, name: str) -> bytes | None:
        try:
            return self.get(name)
        except FileNotFoundError:
            return None
