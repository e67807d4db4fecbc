"""Finds the holes in a backup, usually from listings alone.

A part's name has only its first stream sequence, so a listing shows neither a gap nor a file that
was copied in half. The backup service therefore reads each file once, and notes in a sealed
inventory where it ends. A file is read again only if its size or its time has changed.

Copiers store a shard for each journal, named like its stream, so none replaces another's entries.

All calls block. They raise OSError if the location fails, and the errors of `Archive.lineage` if a
journal's ancestors can't be read.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

import msgspec

from contracts.subjects import journal_stream
from infra.backup.archive import Archive
from infra.backup.base import Base, JournalBase, journal_base
from infra.backup.locations import Stat
from infra.backup.snapshot_store import StoredFile, is_intact
from infra.backup.timeline import BrokenSealError, recent, seal, unseal
from infra.broker.port import FatalBrokerError

_NAMES_SHOWN: Final = 10
_DIGITS: Final = 12


class StoredEnd(NamedTuple):
    """How far a journal's parts must reach."""

    journal: str
    """The journal's `Extent.archived_as`."""
    stream_sequence: int
    """0 if it needs no part."""


class Hole(NamedTuple):
    """A file that a restore needs, and that is missing or damaged."""

    name: str
    partition: int
    first: int
    """The first stream sequence that is lost. For a file of the base, that of the base."""
    next_part: int
    """The stream sequence at which stored frames continue."""
    is_part: bool = True


class _Entry(NamedTuple):
    """What a file was like when it was read."""

    stat: Stat
    is_intact: bool
    last: int = 0
    """For an intact part, its last stream sequence."""


class _ListedPart(NamedTuple):
    """A part, as a listing shows it."""

    owner: str
    """The journal or the ancestor that stores the part."""
    stat: Stat


class Inventory:
    """The files of one timeline that have been read."""

    def __init__(
        self,
        archive: Archive,
        timeline: str,
        secret: str | None,
        shard: str = "",
        only: Iterable[int] | None = None,
    ) -> None:
        """Load the newest authentic inventory. Without one, every file counts as unread.

        `store` replaces that `shard`. With `only`, the shards of other partitions are not loaded.
        """
        self._archive = archive
        self._location = archive.location
        self._timeline = timeline
        self._number = 0
        """The highest number that an undamaged inventory has, even one with an earlier secret."""
        self._shard = shard
        self._shards = self._load(secret, only)
        """Some are out of date for good, if copiers have been added or removed."""
        self._own = self._shards.get(shard, {})
        """The entries that `store` would replace."""
        self._entries: dict[str, _Entry] = {}
        """By name, the files that the last search for holes came across."""
        self.has_unread = False
        """Whether a search without `may_read` has passed a file that is new or has changed."""

    @property
    def has_changes(self) -> bool:
        """Whether a search has passed a file that is new or has changed since the last `store`."""
        return self.has_unread or not self._entries.items() <= self._own.items()

    def holes(
        self, ends: Mapping[int, StoredEnd], base: Base | None, *, may_read: bool = True
    ) -> list[Hole]:
        """Return what is lost between the base and these ends, which are given by partition.

        Without `may_read`, a file counts as intact if it is unread, or has kept its size.
        """
        holes: list[Hole] = []
        for partition, end in ends.items():
            start = journal_base(base, partition)
            holes += self._holes_in_parts(partition, start.first_part, end, may_read=may_read)
        if base:
            for partition, start in base.journals.items():
                if partition in ends:
                    holes += self._holes_in_base(partition, start, may_read=may_read)
        return holes

    def store(self, secret: str) -> None:
        """Store what `holes` has learned, unless nothing has changed."""
        if self._entries != self._own:
            self._store(self._timeline, self._entries, secret)

    def hand_over(self, timeline: str, secret: str) -> None:
        """Give what is known to a timeline that inherits these files in the same location."""
        if entries := _merged(self._shards.values()) | self._entries:
            self._store(timeline, entries, secret)

    def _store(self, timeline: str, entries: Mapping[str, _Entry], secret: str) -> None:
        prefix = f"{_prefix(timeline)}/{self._shard}".removesuffix("/")
        # A new number each time would leave delete markers, which can hide the newest one.
        newest = f"{max(self._number, 1):0{_DIGITS}}"
        name = f"{prefix}/{newest}"
        self._location.replace(name, seal(secret, name, msgspec.msgpack.encode(entries)))
        for each in self._location.names(prefix):
            if "/" not in each and each < newest:
                with suppress(OSError):  # the pruning of cuts reports a missing permission
                    self._location.delete(f"{prefix}/{each}")

    def _holes_in_parts(
        self, partition: int, first: int, end: StoredEnd, *, may_read: bool
    ) -> Iterator[Hole]:
        """Walk from part to part, and yield those that are missing or damaged."""
        parts = self._listed_parts(end.journal, first)
        starts = iter(sorted(parts))  # each search below continues where the last one stopped
        while first <= end.stream_sequence:
            next_part = next((each for each in starts if each > first), end.stream_sequence + 1)
            if first not in parts:
                name = f"{self._archive.owner_of(end.journal, first)}/{first}"
                yield Hole(name, partition, first, next_part)
                first = next_part
                continue
            owner, stat = parts[first]
            name = f"{owner}/{first}"
            read = partial(self._read_part, owner, first, stat)
            entry = self._entry(name, stat, read if may_read else None)
            if entry and not entry.is_intact:
                yield Hole(name, partition, first, next_part)
            elif entry and entry.last + 1 < next_part:
                # The part ends before the next listed one begins, so a part in between is missing.
                lost = entry.last + 1
                if lost <= end.stream_sequence:
                    name = f"{self._archive.owner_of(end.journal, lost)}/{lost}"
                    yield Hole(name, partition, lost, next_part)
            first = next_part

    def _holes_in_base(
        self, partition: int, start: JournalBase, *, may_read: bool
    ) -> Iterator[Hole]:
        for manifest in start.snapshots:
            stats = self._location.stats(manifest.prefix)
            for file in manifest.files:
                name = manifest.name_of(file)
                stat = stats.get(name.removeprefix(f"{manifest.prefix}/"))
                is_lost = stat is None or stat.size_bytes != file.size_bytes
                if stat and not is_lost:
                    read = partial(self._read_file, name, file, stat)
                    entry = self._entry(name, stat, read if may_read else None)
                    is_lost = entry is not None and not entry.is_intact
                if is_lost:
                    at = start.stream_sequence
                    yield Hole(name, partition, at, at + 1, is_part=False)

    def _listed_parts(self, journal: str, needed: int) -> dict[int, _ListedPart]:
        """Return a journal's parts by first stream sequence, at least from `needed` on."""
        parts = self._own_parts(journal)
        if min(parts, default=needed + 1) > needed:
            for parent in self._archive.lineage(journal):
                inherited = self._own_parts(parent.journal).items()
                parts |= {first: each for first, each in inherited if first < parent.first_own}
        return parts

    def _own_parts(self, journal: str) -> dict[int, _ListedPart]:
        stats = self._location.stats(journal)
        return {
            int(name): _ListedPart(journal, stat)
            for name, stat in stats.items()
            if name.isdecimal()
        }

    def _entry(self, name: str, stat: Stat, read: Callable[[], _Entry] | None) -> _Entry | None:
        """Return what is known of a file, after a `read` if one is allowed and needed.

        Return None if nothing can be said without reading the file.
        """
        entry = self._entries.get(name) or self._stored_entry(name, stat)
        if entry is not None and entry.stat == stat:
            # The file is unchanged. If it was damaged, it still gets another read where possible.
            needs_no_read = entry.is_intact or read is None
            if needs_no_read:
                self._entries[name] = entry
                return entry
        if read is not None:
            self._entries[name] = read()
            return self._entries[name]
        self.has_unread = True
        if entry is None or not entry.is_intact:  # a damaged file may have been replaced
            return None
        # An intact file has changed, perhaps only by being copied, so judge it by its size.
        return entry._replace(is_intact=entry.stat.size_bytes == stat.size_bytes)

    def _stored_entry(self, name: str, stat: Stat) -> _Entry | None:
        """Return the entry that describes a file as it is now, or else its latest one."""
        entries = [shard[name] for shard in self._shards.values() if name in shard]
        return max(entries, key=lambda it: (it.stat == stat, _recency(it)), default=None)

    def _read_part(self, journal: str, first: int, stat: Stat) -> _Entry:
        try:
            last = self._archive.checked_part(journal, first)[-1].sequence
        except FatalBrokerError:
            return _Entry(stat, is_intact=False)
        return _Entry(stat, is_intact=True, last=last)

    def _read_file(self, name: str, file: StoredFile, stat: Stat) -> _Entry:
        return _Entry(stat, is_intact(self._location, name, file))

    def _load(self, secret: str | None, only: Iterable[int] | None) -> dict[str, dict[str, _Entry]]:
        """Return the entries of the newest authentic object in each shard that counts."""
        prefix = _prefix(self._timeline)
        wanted = {"", self._shard, *map(journal_stream, only or ())}
        shards: dict[str, dict[str, _Entry]] = {}
        for each in reversed(self._location.names(prefix)):
            shard, _, number = each.rpartition("/")
            is_wanted = only is None or shard in wanted
            if shard in shards or not is_wanted:
                continue
            name = f"{prefix}/{each}"
            with suppress(FileNotFoundError, BrokenSealError, ValueError):
                data = self._location.get(name)
                unseal(None, name, data)  # raises if damaged, but not for an earlier secret
                if shard == self._shard:
                    self._number = max(self._number, int(number))
                content = unseal(secret, name, data)
                shards[shard] = msgspec.msgpack.decode(content, type=dict[str, _Entry])
        return shards


def _recency(entry: _Entry) -> tuple[int, bool]:
    """Order a file's entries. An unchanged file is reread only until it is intact."""
    return entry.stat.modified_s, entry.is_intact


def _merged(shards: Iterable[dict[str, _Entry]]) -> dict[str, _Entry]:
    """Return the latest entry of each file."""
    merged: dict[str, _Entry] = {}
    for shard in shards:
        latest = {
            name: max(merged[name], shard[name], key=_recency)
            for name in merged.keys() & shard.keys()
        }
        merged |= shard
        merged |= latest
    return merged


def describe_holes(holes: Iterable[Hole]) -> str:
    """Return the names of the first few holes, for a message."""
    names = list(dict.fromkeys(each.name for each in holes))  # forks share inherited holes
    shown = ", ".join(names[:_NAMES_SHOWN])
    if len(names) <= _NAMES_SHOWN:
        return shown
    return f"{shown} and {len(names) - _NAMES_SHOWN} more"


def _prefix(timeline: str) -> str:
    return f"{recent(timeline)}/inventory"
