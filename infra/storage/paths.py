"""Checks and listings of files that never mistake an error for a missing file.

`Path.exists`, `is_dir`, `glob`, `os.access` and their kin report a failed system call as "no such
file", some of them only since Python 3.14. After one EIO, a caller would then replace a secret or
empty a history folder. The functions here raise OSError if a system call fails for any other reason
than a missing file, and `tests/test_file_checks.py` bans the others in the server.
"""

import errno
import fnmatch
import os
import stat
from pathlib import Path
from typing import Final

ABSENT_ERRORS: Final = (FileNotFoundError, NotADirectoryError)
"""The errors that prove that a path names nothing."""

_PERMANENT: Final = frozenset(
    {
        errno.EACCES,
        errno.EISDIR,
        errno.ELOOP,
        errno.ENAMETOOLONG,
        errno.ENOENT,
        errno.ENOEXEC,
        errno.ENOTDIR,
        errno.EPERM,
        errno.EROFS,
    }
)
"""Mistakes in the setup, which only an operator can correct."""


def is_transient(error: BaseException) -> bool:
    """Return whether a file operation's error may pass by itself, and so says nothing of the file.

    >>> is_transient(OSError(errno.EIO, "")), is_transient(OSError(errno.EACCES, ""))
    (True, False)
    """
    if isinstance(error, OSError):
        return error.errno not in _PERMANENT
    return isinstance(error, MemoryError)


def file_status(path: Path, *, follow_symlinks: bool = True) -> os.stat_result | None:
    """Return the result of stat(2), or None if there is no such file."""
    try:
        return path.stat(follow_symlinks=follow_symlinks)
    except ABSENT_ERRORS:
        return None


def exists(path: Path) -> bool:
    """Return whether there is a file or a folder at this path."""
    return file_status(path) is not None


def is_folder(path: Path) -> bool:
    """Return whether there is a folder at this path."""
    status = file_status(path)
    return status is not None and stat.S_ISDIR(status.st_mode)


def is_link(path: Path) -> bool:
    """Return whether there is a symbolic link at this path."""
    status = file_status(path, follow_symlinks=False)
    return status is not None and stat.S_ISLNK(status.st_mode)


def is_mount_point(path: Path) -> bool:
    """Return whether a path leads to a folder that is on another file system than its parent."""
    return is_folder(path) and path.stat().st_dev != (path / "..").stat().st_dev


def ensure_folder(folder: Path, mode: int = 0o777, *, parents: bool = True) -> None:
    """Create a folder unless it exists. The `mode` applies only to the folder itself.

    Raise NotADirectoryError if a file is in the way. Unlike `checked_file.make_folder`, this
    doesn't fsync, so a new folder may not survive a power cut.

    This replaces `Path.mkdir(exist_ok=True)`, which can raise FileExistsError if the folder exists
    but its stat(2) fails. From a backup's location, that error means "this object is stored
    already", so the caller would go on without the object.
    """
    if is_folder(folder):
        return
    if parents and folder.parent != folder:
        ensure_folder(folder.parent)
    try:
        folder.mkdir(mode)
    except FileExistsError:
        if not is_folder(folder):  # if it is a folder, another process has just created it
            raise NotADirectoryError(
                errno.ENOTDIR, os.strerror(errno.ENOTDIR), str(folder)
            ) from None


def names_in(folder: Path) -> list[str]:
    """Return the names of a folder's entries, in no order. A folder that doesn't exist has none."""
    try:
        with os.scandir(folder) as entries:  # `iterdir` takes several times as long
            return [entry.name for entry in entries]
    except ABSENT_ERRORS:
        return []


def find_paths(folder: Path, pattern: str) -> list[Path]:
    """Return the sorted paths below a folder that match a pattern such as "history/*/ids-?".

    A folder that doesn't exist has none.
    """
    first, _, rest = pattern.partition("/")
    found = [folder / name for name in sorted(fnmatch.filter(names_in(folder), first))]
    if not rest:
        return found
    return [path for subfolder in found for path in find_paths(subfolder, rest)]
