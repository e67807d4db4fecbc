"""Where a command starts in the feed, and the file in which it durably keeps its cursor.

A cursor says what one *consumer* has handled: `ewallet follow`, or the webhooks of some types for
one URL. Any other consumer that used it would skip those events, so the file
`<cursor file>.consumer` names it. Its second line has the types, once the consumer has run.
"""

import fcntl
import os
import shlex
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager, suppress
from hashlib import sha256
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

import click

from ewallet_client import RejectedError
from ewallet_client.types import EventPage
from infra.storage.checked_file import new_file
from infra.storage.paths import exists, is_transient

FROM_START: Final = click.option(
    "--from-start",
    is_flag=True,
    help="Without a stored cursor, begin with the first event.",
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
                    f" {error.problem['detail']} A new cursor would skip the events"
                    f" since then, so put this `cursor` there: {error.problem['cursor']}"
                ) from error
            raise UnrecoverableExit(
                f"The cursor in {self._path or 'use'} is from another wallet, or from before a"
                " restore. Reconcile what you built from its events. Then put an older cursor"
                " there, or remove it and add --from-start, and skip the event ids that you know."
                " A new cursor would miss events."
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


def host_of(receiver_url: str) -> str:
    """Return the host of a receiver's URL. Raise click.UsageError if the URL is invalid."""
    with suppress(ValueError):
        parts = urlsplit(receiver_url)
        if parts.scheme in {"http", "https"} and parts.hostname and parts.port != 0:
            return parts.hostname
    raise click.UsageError("URL must be a valid URL that starts with https:// or http://.")


def consumer_name(receiver_url: str | None) -> str:
    """Return what identifies a consumer. A URL may hold a token, so this has only its digest."""
    if receiver_url is None:
        return "ewallet follow"
    digest = sha256(os.fsencode(receiver_url)).hexdigest()[:16]
    return f"the webhooks for {host_of(receiver_url)} (URL {digest})"


def store_consumer(path: Path, *lines: str) -> None:
    """Record whose cursor a file holds. Raise OSError if that fails."""
    with new_file(consumer_file(path)) as file:
        file.writelines(f"{line}\n".encode() for line in lines)


def consumer_file(path: Path) -> Path:
    """Return the file that names the consumer of a cursor file."""
    return path.with_name(f"{path.name}.consumer")


@contextmanager
def lock_cursor(path: Path) -> Iterator[None]:
    """Keep other processes from using a cursor file."""
    with ExitStack() as files:
        try:
            lock = files.enter_context(path.with_name(f"{path.name}.lock").open("w"))
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise click.ClickException(
                f"Another process is using {path}. Stop it, or name another --cursor-file."
            ) from error
        except OSError as error:
            raise unusable_file_error(error) from error
        yield


@contextmanager
def open_cursor(
    path: Path | None,
    receiver_url: str | None = None,
    types: Collection[str] = (),
    *,
    from_start: bool,
) -> Iterator[StoredCursor]:
    """Yield the cursor in a file, which no other process may use meanwhile.

    Raise UnrecoverableExit if the file belongs to another consumer or, unless `from_start`, if it
    is missing. A file that names no consumer becomes this one's.
    """
    if path is None:
        yield StoredCursor(None, None if from_start else "now")
        return
    with lock_cursor(path):
        try:
            cursor = path.read_text(errors="replace").strip() if exists(path) else None
            if cursor is None and not from_start:
                raise UnrecoverableExit(
                    f"There is no cursor in {path.absolute()}, so events could be skipped. If this"
                    " consumer has run before, name its file with --cursor-file. For a new one, add"
                    " --from-start to get all events, or run this once to get only new ones:"
                    f" {_command('create', path, receiver_url)}"
                )
            _claim(path, receiver_url, types)
        except OSError as error:
            raise unusable_file_error(error) from error
        yield StoredCursor(path, cursor)


def _claim(path: Path, receiver_url: str | None, types: Collection[str]) -> None:
    own = [consumer_name(receiver_url), f"with {', '.join(sorted(set(types))) or 'all events'}"]
    stored = []
    if exists(consumer_file(path)):
        stored = consumer_file(path).read_text(encoding="utf-8", errors="replace").splitlines()
    if stored != own[: len(stored)]:
        raise UnrecoverableExit(
            f"The cursor in {path.absolute()} belongs to {' '.join(stored)}, so {' '.join(own)}"
            " would skip events. Give each consumer its own --cursor-file. If this is the same one"
            " with a new URL or --type, run this once:"
            f" {_command('confirm', path, receiver_url)}"
        )
    if stored != own:
        store_consumer(path, *own)


def _command(name: str, path: Path, receiver_url: str | None) -> str:
    """Return a line of `ewallet cursor` for a message, which must not reveal the URL."""
    receiver = "" if receiver_url is None else " --receiver URL"
    return f"ewallet cursor {name} {shlex.quote(str(path.absolute()))}{receiver}"
