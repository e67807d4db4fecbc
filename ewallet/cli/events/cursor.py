"""Where a command starts in the feed, and the file in which it durably keeps its cursor."""

import fcntl
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final

import click

from ewallet_client import RejectedError
from ewallet_client.types import EventPage
from infra.storage.checked_file import new_file
from infra.storage.paths import exists, is_transient

FROM_START: Final = click.option(
    "--from-start",
    is_flag=True,
    help="Without a stored cursor, begin with the first event instead of the next new one.",
)
CURSOR_FILE_TYPE: Final = click.Path(dir_okay=False, path_type=Path)


class UnrecoverableExit(click.ClickException):
    """Exits a command that a restart won't help."""

    exit_code = os.EX_CONFIG


class StoredCursor:
    """The cursor after the last page that a command has completely handled."""

    def __init__(self, path: Path | None, cursor: str | None) -> None:
        self._path = path
        self.cursor = cursor
        """None for the start of the feed."""

    def advance(self, cursor: str) -> None:
        """Store a cursor. After a crash, the file has either this one or the one before."""
        if self._path is not None and cursor != self.cursor:
            try:
                with new_file(self._path) as file:
                    file.write(f"{cursor}\n".encode())
            except OSError as error:
                raise click.ClickException(f"The cursor can't be stored: {error}") from error
        self.cursor = cursor

    def check(self, error: RejectedError) -> None:
        """Raise UnrecoverableExit if it is the cursor that the wallet has rejected."""
        if error.code == "history_replaced":
            if error.problem and "cursor" in error.problem:
                raise UnrecoverableExit(
                    f"The wallet rejects the cursor in {self._path or 'use'}."
                    f" {error.problem['detail']} Starting without a cursor would skip the events"
                    f" since then, so put this `cursor` there: {error.problem['cursor']}"
                ) from error
            raise UnrecoverableExit(
                f"The cursor in {self._path or 'use'} names events that this wallet does not have."
                " It is another wallet, or was restored from an older backup. Reconcile what you"
                " built from those events. Starting without a cursor would skip the events since"
                " the restore, so put an older cursor there, or remove it and add --from-start, and"
                " skip the event ids that you know."
            ) from error
        if error.code == "invalid_request":
            raise UnrecoverableExit(f"{self._path} does not hold a cursor: {error}") from error


def note_on_beginning(page: EventPage) -> str:
    """Return what to tell the user if a page begins at a base, or ""."""
    if "history_begins_at" not in page:
        return ""
    return f"The feed begins after {page['history_begins_at']}. The wallet has lost older events."


def unusable_file_error(error: OSError) -> click.ClickException:
    """Return the error to exit with. It asks for a restart only if that may help."""
    kind = click.ClickException if is_transient(error) else UnrecoverableExit
    return kind(f"--cursor-file can't be used: {error}")


@contextmanager
def open_cursor(path: Path | None, *, from_start: bool) -> Iterator[StoredCursor]:
    """Yield the cursor in a file, which no other process may use meanwhile."""
    cursor = None if from_start else "now"
    with ExitStack() as files:
        try:
            if path is not None:
                lock = files.enter_context(path.with_name(f"{path.name}.lock").open("w"))
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                cursor = path.read_text(errors="replace").strip() if exists(path) else cursor
        except BlockingIOError as error:
            raise click.ClickException(
                f"Another process is using {path}. Stop it, or name another --cursor-file."
            ) from error
        except OSError as error:
            raise unusable_file_error(error) from error
        yield StoredCursor(path, cursor)
