"""The old parts of journals, which NATS need not keep any longer.

    <folder>/EVT_0-1766520000123456789/1        a journal's first messages
    <folder>/EVT_0-1766520000123456789/48214    its messages from stream sequence 48,214 on

The long number says when the journal was made, so wallets with the same folders never mix.

Each part lies in two folders on different disks. Its content depends on the journal alone, so all
writers would store the same. It names its journal, so a misplaced file counts as damaged.
Small damage is repaired when a file is read (`infra.storage.checked_file`). After more damage the part is
read from the other folder, and written again. Every reading compares both copies, and writers
verify the hash chain of all parts in turn. So no damage waits until it has reached both.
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
from contracts.messages.frames import FrameDecodeError
from contracts.partitions import partition_named, partition_title
from contracts.subjects import JOURNAL_STREAM_PREFIX, journal_subject
from infra.broker.port import FatalBrokerError, StoredMessage
from infra.broker.verifier import BrokenChainError, ChainVerifier
from infra.storage.checked_file import CheckedFile, CorruptFileError, sync_folder, write_file

_log = logging.getLogger(__name__)

PART_BYTES: Final = 8 * 1_024 * 1_024
"""Bytes that fill a part. The number never changes, because several writers may store the
same part at the same time."""

_MONTH_MINUTES: Final = 30 * 24 * 60
"""Each part is checked in one minute of a month."""

_SIZE_BYTES: Final = 8


class _Part(Struct, frozen=True):
    """The content of a file."""

    journal: str
    """The journal's `Extent.archived_as`."""
    messages: Sequence[StoredMessage]


_CONTENT: Final = msgspec.msgpack.Decoder(_Part | list[StoredMessage])
"""Early versions stored the bare messages."""


class Archive(Struct, frozen=True):
    """The old parts of journals, which `Extent.archived_as` names."""

    folders: tuple[Path, ...]
    """Two folders on different disks. Readers may lack one of them."""
    keep_bytes: int = 2 * PART_BYTES
    """Bytes of each journal that stay in NATS at least."""
    keep_days: int = 0
    """Days before its newest event that stay in NATS, too."""
    part_bytes: int = PART_BYTES

    def messages(self, journal: str, first: int) -> Sequence[StoredMessage]:
        """Return the messages from a stream sequence to the end of their part.

        There are none if the archive ends before it. Raise FatalBrokerError if all copies are damaged,
        or if they differ.
        """
        parts = self._parts(journal)
        at = bisect_right(parts, first) - 1
        return self._read(journal, parts[at])[first - parts[at] :] if at >= 0 else ()

    def store(self, folder: Path, journal: str, messages: Sequence[StoredMessage]) -> None:
        """Store a part in one folder, and read it back from the disk. Replace no other part.

        Raise OSError, Damaged, or FatalBrokerError if the folder lacks the journal's older parts.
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
            stored = _read(path)  # as by a writer that died before NATS deleted the messages
        except CorruptFileError:
            with suppress(FileNotFoundError):  # another writer stored it at the same time
                _write(path, messages)
            _forget_cached(path)
            stored = _read(path)
        if stored != list(messages):
            raise FatalBrokerError(
                f"{path} has other messages than NATS, whose store seems to be an older copy. Take"
                " a backup, and restore it"
            )

    def check(self, journal: str, minute: int) -> StoredMessage | None:
        """Read both copies of the parts that have their turn, repair them, and verify their chain.

        Return the archive's last message if the newest part had its turn. No other part vouches for
        that message, so the caller compares it with NATS. Raise UnsupportedFormatError, or
        FatalBrokerError if all copies of a part are damaged or missing, if they differ, or if the chain
        is broken.
        """
        parts, newest = self._parts(journal), None
        for at in range(minute % _MONTH_MINUTES, len(parts), _MONTH_MINUTES):
            first = parts[at]
            for folder in self.folders:
                with suppress(OSError):
                    _forget_cached(folder / journal / str(first))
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
        """Return a part after a look at all copies, and write damaged ones again."""
        found, lost = dict[Path, list[StoredMessage]](), list[Path]()
        for folder in self.folders:
            path = folder / journal / str(first)
            try:
                found[path] = _read(path)
            except (CorruptFileError, OSError) as fault:
                if path.parent.is_dir():  # otherwise its disk may not be mounted here
                    _log.warning("%s. Another copy is used. Check this disk.", fault)
                    lost.append(path)
        if not found:
            raise FatalBrokerError(
                f"{partition_title(_partition_of(journal))}: its journal is unreadable from stream sequence"
                f" {first} on. {journal}/{first} can't be read from any folder of EWALLET_ARCHIVE"
                f" ({', '.join(map(str, self.folders))}). Mount both disks, or restore that file"
                " from a copy."
            )
        messages, *others = found.values()
        if any(other != messages for other in others):
            raise FatalBrokerError(
                f"{' and '.join(map(str, found))} have different events, so one of them was"
                " changed. Move that one away. It is written again from the other one"
            )
        for path in lost:
            with suppress(OSError):
                _write(path, messages)
        return messages


def _partition_of(journal: str) -> int:
    """Return the partition of a journal's name in the archive."""
    return partition_named(journal.removeprefix(JOURNAL_STREAM_PREFIX).partition("-")[0])


def _verify(partition: int, before: StoredMessage | None, part: Sequence[StoredMessage]) -> None:
    """Raise BrokenChainError unless the chain leads from the previous part to this one's end."""
    try:
        tip = genesis(partition) if before is None else tip_after(before.data)
    except FrameDecodeError as error:
        raise FatalBrokerError(
            f"{partition_title(partition)}: the archived message at stream sequence {part[0].sequence - 1}"
            " is no frame. Restore its file from a copy."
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
    content = _CONTENT.decode(file.read(_SIZE_BYTES, size))
    if isinstance(content, _Part):
        messages, is_ours = list(content.messages), content.journal == journal
    else:
        messages, is_ours = content, content[0].subject == journal_subject(_partition_of(journal))
    if not is_ours:
        raise CorruptFileError(f"{path} is a part of another journal")
    if str(messages[0].sequence) != path.name:
        raise CorruptFileError(f"{path} has the content of another file")
    return messages


def _forget_cached(path: Path) -> None:
    """Let the next reading of a synced file come from the disk, not from memory."""
    if hasattr(os, "posix_fadvise"):
        with path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
