"""Where the archive keeps its parts: in a folder, or under a prefix of an S3 bucket.

Both hold the same bytes under the same names, so any tool can copy an archive from one to the
other. All calls block.
"""

import logging
import os
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Protocol, TypeVar

from infra.broker.port import ArchiveUnavailableError, FatalBrokerError
from infra.storage.checked_file import (
    CheckedBytes,
    CheckedContent,
    CheckedFile,
    MissingFileError,
    stripes,
    sync_folder,
    write_file,
)
from infra.storage.s3 import S3Error, S3Path

_log = logging.getLogger(__name__)

_PROBE: Final = "write-probe"
_PROBE_CONTENT: Final = b"Writers store this at startup, to test the bucket. It may be deleted.\n"

_T = TypeVar("_T")


class Location(Protocol):
    """One copy of the archive. A part is named by its journal and its first stream sequence.

    Any method may raise ArchiveUnavailableError, which says nothing about what is stored.
    """

    def parts(self, journal: str, *, refresh: bool) -> set[int]:
        """Return a journal's parts. Unless `refresh`, other processes' new ones may be missing."""

    def has_journal(self, journal: str) -> bool:
        """Return whether this location belongs to the journal's archive, unlike an empty disk."""

    def prepare(self, journal: str, first: int) -> None:
        """Get ready to store a part. Raise OSError, or FatalBrokerError if older ones are gone."""

    def read(self, journal: str, first: int, decode: Callable[[CheckedContent], _T]) -> _T:
        """Decode a part, and write back what its parity repairs.

        Raise MissingFileError, CorruptFileError if it is damaged beyond that, or OSError.
        """

    def write(self, journal: str, first: int, content: Sequence[bytes], *, replace: bool) -> None:
        """Durably store a missing part, or `replace` a damaged one. Raise OSError."""

    def drop_cache(self, journal: str, first: int) -> None:
        """Make the next read of a part come from the storage itself. Raise OSError."""

    def sync(self, journal: str) -> None:
        """Make the names of all parts durable, whoever stored them. Raise OSError."""


@dataclass(frozen=True)
class Folder:
    """A `Location` on a disk, which may not be mounted."""

    path: Path

    def __str__(self) -> str:
        return str(self.path)

    def parts(self, journal: str, *, refresh: bool) -> set[int]:  # noqa: ARG002  # always fresh
        """See Location."""
        try:
            names = [each.name for each in (self.path / journal).iterdir()]
        except OSError:
            return set()
        return {int(name) for name in names if name.isdecimal()}

    def has_journal(self, journal: str) -> bool:
        """See Location."""
        return (self.path / journal).is_dir()

    def prepare(self, journal: str, first: int) -> None:
        """See Location."""
        if first > 1 and not self.has_journal(journal):
            raise FatalBrokerError(
                f"{self.path / journal} is missing. Mount its disk. If that disk is new, first copy"
                " all files of the other location to it"
            )
        (self.path / journal).mkdir(exist_ok=True)
        sync_folder(self.path)

    def read(self, journal: str, first: int, decode: Callable[[CheckedContent], _T]) -> _T:
        """See Location."""
        return decode(CheckedFile(self.path / journal / str(first)))

    def write(self, journal: str, first: int, content: Sequence[bytes], *, replace: bool) -> None:  # noqa: ARG002  # a rename always replaces
        """See Location."""
        with suppress(FileNotFoundError):  # another writer stored it at the same time
            write_file(self.path / journal / str(first), content)

    def drop_cache(self, journal: str, first: int) -> None:
        """See Location."""
        if sys.platform != "darwin" and hasattr(os, "posix_fadvise"):
            with (self.path / journal / str(first)).open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def sync(self, journal: str) -> None:
        """See Location."""
        sync_folder(self.path / journal)


@dataclass
class Bucket:
    """A `Location` in object storage. It logs when it becomes unavailable, and when it is back."""

    prefix: S3Path
    _listed: dict[str, set[int]] = field(default_factory=dict, compare=False)
    """Journal → its known parts. Threads share these sets, so they are replaced, never changed."""
    _outage: str = field(default="", compare=False)

    def __str__(self) -> str:
        return str(self.prefix).removesuffix("/")

    def parts(self, journal: str, *, refresh: bool) -> set[int]:
        """See Location."""
        if refresh or journal not in self._listed:
            with self._available():
                names = (self.prefix / journal).names()
            self._listed[journal] = {int(name) for name in names if name.isdecimal()}
        return self._listed[journal]

    def has_journal(self, journal: str) -> bool:
        """See Location."""
        return bool(self.parts(journal, refresh=not self._listed.get(journal)))

    def prepare(self, journal: str, first: int) -> None:
        """See Location."""
        if first > 1 and not self.has_journal(journal):
            raise FatalBrokerError(
                f"{self.prefix / journal} is missing. Correct EWALLET_ARCHIVE. If that prefix is"
                " new, first copy all files of the archive to it"
            )

    def read(self, journal: str, first: int, decode: Callable[[CheckedContent], _T]) -> _T:
        """See Location."""
        path = self.prefix / journal / str(first)
        try:
            with self._available():
                content = CheckedBytes(str(path), path.read_bytes())
        except FileNotFoundError as error:
            raise MissingFileError(f"{path} is missing") from error
        decoded = decode(content)
        if content.is_repaired:
            with suppress(S3Error):  # only writers need the permission
                path.write_bytes(bytes(content.data), replace=True)
        return decoded

    def write(self, journal: str, first: int, content: Sequence[bytes], *, replace: bool) -> None:
        """See Location. Of several writers that find a part missing, only the first stores it."""
        path, data = self.prefix / journal / str(first), b"".join(map(bytes, stripes(content)))
        try:
            with suppress(FileExistsError):
                path.write_bytes(data, replace=replace)
        except S3Error as error:
            raise ArchiveUnavailableError(str(error)) from None
        if journal in self._listed:
            self._listed[journal] = self._listed[journal] | {first}

    def drop_cache(self, journal: str, first: int) -> None:
        """See Location. Every read is a request."""

    def sync(self, journal: str) -> None:
        """See Location. An object is durable once it is visible."""

    def probe(self) -> None:
        """Write conditionally, as for a new part. Raise S3Error."""
        with suppress(FileExistsError):
            (self.prefix / _PROBE).write_bytes(_PROBE_CONTENT, replace=False)

    @contextmanager
    def _available(self) -> Iterator[None]:
        try:
            yield
        except S3Error as error:
            if str(error) != self._outage:
                self._outage = str(error)
                _log.warning("The archive is unavailable. %s.", error)
            raise ArchiveUnavailableError(str(error)) from None
        if self._outage:
            self._outage = ""
            _log.info("The archive in %s is available again.", self)
