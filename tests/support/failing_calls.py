"""Fails the operating system's calls on files, as a disk or a network file system may."""

import errno
import io
import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import pytest

ALWAYS: Final = 10**9
_REAL_STAT: Final = os.stat
_FUNCTIONS: Final = {
    "stat": [(os, "stat"), (os, "lstat")],
    "open": [(os, "open"), (io, "open")],
    "list": [(os, "scandir"), (os, "listdir")],
    "pread": [(os, "pread")],
    "fsync": [(os, "fsync")],
    "rename": [(os, "rename"), (os, "replace")],
    "unlink": [(os, "unlink")],
}


@dataclass
class Failures:
    calls: int = 0
    """How many calls have matched."""
    count: int = 0
    """How many of them have failed."""


def _names(target: Any, path: Path) -> bool:
    """Return whether a call's first argument, a path or a descriptor, is this file."""
    if not isinstance(target, int):
        return Path(target) == path
    try:
        return os.path.samestat(os.fstat(target), _REAL_STAT(path))
    except FileNotFoundError:
        return False


@contextmanager
def failing(
    kind: str = "",
    path: Path | None = None,
    *,
    times: int = 1,
    after: int = 0,
    error: int | type[Exception] = errno.EIO,
) -> Iterator[Failures]:
    """Let `after` calls of a kind on a path succeed, and fail the next `times`.

    Without a kind or a path, any matches. `Path.exists` and its kin meanwhile swallow all errors,
    as they do since Python 3.14.
    """
    failures = Failures()

    def fallible(call: Callable[..., Any]) -> Callable[..., Any]:
        def checked(target: Any, *arguments: Any, **options: Any) -> Any:
            if path is None or _names(target, path):
                failures.calls += 1
                if after < failures.calls <= after + times:
                    failures.count += 1
                    raise OSError(error, os.strerror(error)) if isinstance(error, int) else error
            return call(target, *arguments, **options)

        return checked

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Path, "exists", os.path.exists)
        patch.setattr(Path, "is_dir", os.path.isdir)
        patch.setattr(Path, "is_file", os.path.isfile)
        for each in [kind] if kind else _FUNCTIONS:
            for module, name in _FUNCTIONS[each]:
                patch.setattr(module, name, fallible(getattr(module, name)))
        yield failures


def each_call_failing(
    work: Callable[[], object], check: Callable[[], None], kind: str = ""
) -> None:
    """Run `work` with its first call of a kind failing, then with its second, and so on.

    `work` may raise OSError once a call has failed. `check` runs after each attempt, and must
    restore the starting point.
    """
    for after in range(ALWAYS):
        with failing(kind, after=after) as failures:
            try:
                work()
            except OSError:
                if not failures.count:
                    raise
        check()
        if not failures.count:
            assert after, "no call was intercepted"
            return
