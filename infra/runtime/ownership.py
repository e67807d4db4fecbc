"""The check that keeps a data folder usable by its owner. It precedes every write to the folder."""

import os
import pwd
import shlex
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from infra.runtime.process import FatalError
from infra.storage.paths import ABSENT_ERRORS, is_transient

SERVICE_FOLDERS: Final = ("history", "high-water-marks")
"""What writers and readers keep in a data folder."""

_ROOT: Final = 0


def check_owner(folder: Path, names: Iterable[str] = SERVICE_FOLDERS) -> None:
    """Raise FatalError if this process would lock a folder's owner out, or is locked out itself.

    The entries in `names` show who the owner is, because a mounted volume often belongs to someone
    else. Without any, the folder itself does. Users other than root may share a folder through its
    permissions, as with Kubernetes' `fsGroup`.
    """
    user = os.geteuid()
    folder = folder.absolute()
    owners = _owners(folder / name for name in names) or _owners([folder])
    for path, owner in owners.items():
        if owner == user:
            continue
        if user == _ROOT:
            obstacle = "who could not use the files that root would write"
        elif not _may_use(path):
            obstacle = f"and {_name(user)} may not use it"
        else:
            continue
        raise FatalError(
            f"{path} belongs to the user {_name(owner)}, {obstacle}. Nothing was changed. Run this"
            f" command as {_name(owner)}. If the wallet is meant to run as {_name(user)}, change"
            f" the owner of the folder or volume instead: {chown_command(folder)}"
        )


@contextmanager
def using_folder(folder: Path) -> Iterator[None]:
    """Turn an OSError that a restart can't cure, such as a missing permission, into FatalError."""
    try:
        yield
    except OSError as error:
        if is_transient(error):
            raise
        raise FatalError(f"{folder} can't be used: {error}") from error


def chown_command(folder: Path) -> str:
    """Return the command that gives a folder to this process's user.

    It names the user by number, because a container's host doesn't know the name.
    """
    return f"chown -R {os.geteuid()} {shlex.quote(str(folder))}"


def _owners(paths: Iterable[Path]) -> dict[Path, int]:
    """Return the user id of each path that exists and that this process may see."""
    owners = {}
    for path in paths:
        with suppress(PermissionError, *ABSENT_ERRORS):
            owners[path] = path.stat().st_uid
    return owners


def _may_use(path: Path) -> bool:
    """Return whether this process may read and write another user's file or folder."""
    try:
        os.close(os.open(path, os.O_RDONLY))
        os.utime(path)  # needs the permission to write
    except OSError as error:
        if is_transient(error):
            raise
        return False
    return True


def _name(user: int) -> str:
    try:
        return pwd.getpwuid(user).pw_name
    except KeyError:  # such as a container's user
        return str(user)
