"""The archive: old parts of journals, stored in files so that NATS can truncate them.

    <folder>/EVT_0-1766520000123456789/1        a journal's first messages
    <folder>/EVT_0-1766520000123456789/48214    its messages from stream sequence 48,214 on

The long number is the journal's creation time, so wallets that share folders never collide.

Each part is mirrored in two folders on different disks. Its content depends only on the journal, so
every writer would store the same bytes. It names its journal, so a misplaced file counts as
corrupt. Minor corruption is repaired on read (`infra.storage.checked_file`); beyond that, the part
is read from the other folder and rewritten. Every read compares both copies, and writers scrub all
parts in rotation, verifying their hash chain, so that damage is found before it reaches both
copies.
"""

import logging
import os
from bisect import bisect_right
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct

from contracts.chain import genesis, tip_after
from contracts.legacy_formats import name_archived_part
from contracts.messages.frames import FrameDecodeError
from contracts.partitions import parse_partition_name, partition_title
from contracts.subjects import JOURNAL_STREAM_PREFIX
from infra.broker.port import FatalBrokerError, StoredMessage
from infra.broker.verifier import BrokenChainError, ChainVerifier
from infra.storage.checked_file import CheckedFile, CorruptFileError, sync_folder, write_file

_log = logging.getLogger(__name__)

PART_BYTES: Final = 8 * 1_024 * 1_024
"""Size at which a part is full. It must never change, because several writers may store the same
part concurrently.
"""

_MONTH_MINUTES: Final = 30 * 24 * 60
"""Length of the scrub cycle: each part is checked in one minute of each month."""

_SIZE_BYTES: Final = 8


class _Part(Struct, frozen=True):
    """The content of an archive file."""

    journal: str
    """The journal's `Extent.archived_as`."""
    messages: Sequence[StoredMessage]


_PART: Final = msgspec.msgpack.Decoder(_Part)


class Archive(Struct, frozen=True):
    """The archived parts of journals. A journal is identified by its `Extent.archived_as`."""

    folders: tuple[Path, ...]
    """Two folders on different disks. Readers may lack one of them."""
    keep_bytes: int = 2 * PART_BYTES
    """Minimum number of bytes of each journal that stay in NATS."""
    keep_days: int = 0
    """Events this many days older than the newest one, or less, also stay in NATS."""
    part_bytes: int = PART_BYTES

    def messages(self, journal: str, first: int) -> Sequence[StoredMessage]:
        """Return the messages from stream sequence `first` to the end of their part.

        The result is empty if the archive ends before `first`. Raise FatalBrokerError if all copies
        are corrupt or the copies differ.
        """
        parts = self._parts(journal)
        at = bisect_right(parts, first) - 1
        return self._read(journal, parts[at])[first - parts[at] :] if at >= 0 else ()

    def store(self, folder: Path, journal: str, messages: Sequence[StoredMessage]) -> None:
        """Store a part in one folder and read it back from disk. Never overwrite an intact part.

        Raise OSError or CorruptFileError, or FatalBrokerError if the folder lacks the journal's
        older parts or holds a different part under this name.
        """
        first = messages[0].sequence
        path = folder / journal / str(first)
        if first > 1 and not path.parent.is_dir():
            raise FatalBrokerError(
                f"{path.parent} is missing. Mount its disk. If that disk is new, first copy all"
                " files of the other folder to it"
            )
        path.parent.mkdir(exist_ok=True)
        sync_folder(folder)
        try:
            stored = _read(path)  # a writer may have stored it and died before truncating
        except CorruptFileError:
            with suppress(FileNotFoundError):  # another writer stored it at the same time
                _write(path, messages)
            _drop_page_cache(path)
            stored = _read(path)
        if stored != list(messages):
            raise FatalBrokerError(
                f"{path} has other messages than NATS, whose store seems to be an older copy. Take"
                " a backup, and restore it"
            )

    def check(self, journal: str, minute: int) -> StoredMessage | None:
        """Scrub the parts due in this minute: read both copies, repair them, verify the chain.

        If the newest part was due, return its last message. No later part vouches for that message,
        so the caller compares it with NATS. Raise UnsupportedFormatError, or FatalBrokerError if
        all copies of a part are corrupt or missing, the copies differ, or the chain is broken.
        """
        parts, newest = self._parts(journal), None
        for at in range(minute % _MONTH_MINUTES, len(parts), _MONTH_MINUTES):
            first = parts[at]
            for folder in self.folders:
                with suppress(OSError):
                    _drop_page_cache(folder / journal / str(first))
            before = self._read(journal, parts[at - 1])[-1] if at else None
            expected = 1 if before is None else before.sequence + 1
            messages = self._read(journal, expected)  # raises FatalBrokerError if a part is missing
            _verify(_partition_of(journal), before, messages)
            if first == parts[-1]:
                newest = messages[-1]
        return newest

    def _parts(self, journal: str) -> list[int]:
        """Return the first sequences of a journal's parts. A folder may be missing."""
        found = set[int]()
        for folder in self.folders:
            with suppress(OSError):
                paths = (folder / journal).iterdir()
                found.update(int(path.name) for path in paths if path.name.isdecimal())
        return sorted(found)

    def _read(self, journal: str, first: int) -> list[StoredMessage]:
        """Read and compare all copies of a part, rewrite the corrupt ones, and return it."""
        found, lost = dict[Path, list[StoredMessage]](), list[Path]()
        for folder in self.folders:
            path = folder / journal / str(first)
            try:
                found[path] = _read(path)
            except (CorruptFileError, OSError) as error:
                if path.parent.is_dir():  # otherwise its disk may not be mounted here
                    _log.warning("%s. Using another copy. Check this disk.", error)
                    lost.append(path)
        if not found:
            raise FatalBrokerError(
                f"{partition_title(_partition_of(journal))}: its journal is unreadable from stream"
                f" sequence {first} on. {journal}/{first}"
                " can't be read from any folder of EWALLET_ARCHIVE"
                f" ({', '.join(map(str, self.folders))}). Mount both disks, or restore that file"
                " from a copy."
            )
        messages, *others = found.values()
        if any(other != messages for other in others):
            raise FatalBrokerError(
                f"{' and '.join(map(str, found))} have different events, so one of them was"
                " changed. Move that one away. It will be rewritten from the other one"
            )
        for path in lost:
            with suppress(OSError):
                _write(path, messages)
        return messages


def _partition_of(journal: str) -> int:
    """Return the partition of a journal's name in the archive."""
    return parse_partition_name(journal.removeprefix(JOURNAL_STREAM_PREFIX).partition("-")[0])


def _verify(partition: int, before: StoredMessage | None, part: Sequence[StoredMessage]) -> None:
    """Raise BrokenChainError unless the chain leads from the previous part to this one's end."""
    try:
        tip = genesis(partition) if before is None else tip_after(before.data)
    except FrameDecodeError as error:
        raise FatalBrokerError(
            f"{partition_title(partition)}: the archived message at stream sequence"
            f" {part[0].sequence - 1} is not a frame. Restore its file from a copy."
        ) from error
    chain, reached = ChainVerifier(partition, tip, end=part[-1].sequence), None
    for message in part:
        for link in chain.verify(message):
            reached = link.message
    if reached != part[-1]:
        evidence = f"message {part[-1].sequence} ends an archived part and does not continue it"
        raise BrokenChainError(partition, chain.tip.sequence, evidence)


def _write(path: Path, messages: Sequence[StoredMessage]) -> None:
    content = msgspec.msgpack.encode(_Part(path.parent.name, messages))
    write_file(path, [len(content).to_bytes(_SIZE_BYTES), content])


def _read(path: Path) -> list[StoredMessage]:
    file, journal = CheckedFile(path), path.parent.name
    size = int.from_bytes(file.read(0, _SIZE_BYTES))
    part = _PART.decode(name_archived_part(file.read(_SIZE_BYTES, size), journal))
    messages = list(part.messages)
    if part.journal != journal:
        raise CorruptFileError(f"{path} is a part of another journal")
    if str(messages[0].sequence) != path.name:
        raise CorruptFileError(f"{path} has the content of another file")
    return messages


def _drop_page_cache(path: Path) -> None:
    """Evict a synced file from the page cache, so that the next read comes from disk."""
    if hasattr(os, "posix_fadvise"):
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
