"""The system calls of the simulated processes, which may fail, and which end with their process.

A killed process does nothing more, but a simulated one unwinds its tasks, whose `finally` blocks
would write and delete files. So once a process is dead, its changes fail and its locks are free.
"""

import errno
import fcntl
import io
import os
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final
from unittest.mock import patch

from simulation.processes import Life, current_life

_READS: Final = ("fstat", "fsync", "listdir", "pread", "preadv", "scandir", "stat")
"""The functions of `os` that change nothing which another process could see."""
_CHANGES: Final = ("link", "mkdir", "pwrite", "rename", "replace", "rmdir", "unlink")


class DeadProcessError(OSError):
    """A process that has been killed tried to change a file."""


class SystemCalls:
    """Calls `probe(name)` before each operation of a live process on the files of a run."""

    def __init__(self, folder: Path, probe: Callable[[str], None]) -> None:
        self._folder = str(folder)
        self._probe = probe

    @contextmanager
    def intercepted(self) -> Iterator[None]:
        """Replace the functions of the standard library through which the server reaches files."""
        with ExitStack() as stack:
            for name in (*_READS, *_CHANGES):
                call = partial(self._call, name, getattr(os, name))
                stack.enter_context(patch.object(os, name, call))
            stack.enter_context(patch.object(os, "open", partial(self._open_descriptor, os.open)))
            stack.enter_context(patch.object(io, "open", partial(self._open_file, io.open)))
            stack.enter_context(patch.object(fcntl, "flock", partial(_lock, fcntl.flock, {})))
            yield

    def before(self, name: str, file: object, *, is_change: bool) -> None:
        """Raise OSError if an operation on a path or descriptor is to fail."""
        life = current_life()
        if life is None or not (isinstance(file, int) or str(file).startswith(self._folder)):
            return
        if not life.gone.is_set():
            self._probe(name)
        elif is_change:
            raise DeadProcessError(errno.EIO, f"{life.process.name} is dead")

    def _call(self, name: str, real: Callable[..., Any], *arguments: Any, **options: Any) -> Any:
        self.before(name, arguments[0] if arguments else "", is_change=name in _CHANGES)
        return real(*arguments, **options)

    def _open_descriptor(
        self, real: Callable[..., int], path: str, flags: int, *arguments: Any, **options: Any
    ) -> int:
        self.before("open", path, is_change=bool(flags & os.O_CREAT))
        return real(path, flags, *arguments, **options)

    def _open_file(
        self, real: Callable[..., Any], path: str, mode: str = "r", *arguments: Any, **options: Any
    ) -> Any:
        self.before("open", path, is_change=mode not in {"r", "rb"})
        if current_life() is not None and mode in {"wb", "xb"}:
            return io.BufferedWriter(_NewFile(path, mode, self))
        return real(path, mode, *arguments, **options)


class _NewFile(io.FileIO):
    """A file whose writes may fail after earlier ones have succeeded."""

    def __init__(self, path: str, mode: str, calls: SystemCalls) -> None:
        super().__init__(path, mode)
        self._calls = calls

    def write(self, data: Any, /) -> int:
        self._calls.before("write", self.fileno(), is_change=True)
        return super().write(data)


def _lock(real: Callable[[Any, int], None], holders: dict[int, Life], file: Any, how: int) -> None:
    """Lock a file, after releasing the locks that dead processes have left open."""
    for descriptor, life in list(holders.items()):
        if life.gone.is_set():
            del holders[descriptor]
            with suppress(OSError):  # most have been closed
                real(descriptor, fcntl.LOCK_UN)
    real(file, how)
    if (holder := current_life()) is not None:
        holders[file if isinstance(file, int) else file.fileno()] = holder
