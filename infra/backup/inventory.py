"""The parts that a timeline's journals have had, so that one listing finds those that are gone.

A part's name has only its first stream sequence, so a listing alone shows no hole. The backup
service therefore keeps a sealed inventory, which only grows. Its name is its number of parts.

All calls block, and raise OSError and the errors of `Archive.parts`.
"""

from collections.abc import Iterable
from contextlib import suppress
from typing import Final

import msgspec

from infra.backup.archive import Archive
from infra.backup.timeline import BrokenSealError, recent, seal, unseal

_NAMES_SHOWN: Final = 10

Parts = dict[str, set[int]]
"""A journal's `Extent.archived_as` → the first stream sequences of parts, with inherited ones."""


def missing_parts(
    archive: Archive, timeline: str, journals: Iterable[str], secret: str | None
) -> list[tuple[str, int]]:
    """Return the journal and the first stream sequence of each part that is known to be gone."""
    known = _load(archive, timeline, secret)
    missing = []
    for journal in journals:
        listed = archive.parts(journal).keys()
        expected = known.get(journal, set()) | ({1} if listed else set())
        missing += [(journal, first) for first in sorted(expected - listed)]
    return missing


def describe_missing(missing: Iterable[tuple[str, int]]) -> str:
    """Return the names of the first few `missing_parts`, for a message."""
    names = [f"{journal}/{first}" for journal, first in missing]
    shown = ", ".join(names[:_NAMES_SHOWN])
    return shown if len(names) <= _NAMES_SHOWN else f"{shown} and {len(names) - _NAMES_SHOWN} more"


def record_parts(
    archive: Archive,
    timeline: str,
    journals: Iterable[str],
    secret: str,
    lost: Iterable[tuple[str, int]] = (),
) -> None:
    """Add the parts that are stored now to the inventory, and those that are known to be `lost`."""
    known = _load(archive, timeline, secret)
    parts = {each: known.get(each, set()) | archive.parts(each).keys() for each in journals}
    for journal, first in lost:
        parts[journal].add(first)
    count = sum(map(len, parts.values()))
    if count == sum(map(len, known.values())):
        return
    location = archive.location
    prefix = _prefix(timeline)
    newest = f"{count:012}"
    name = f"{prefix}/{newest}"
    with suppress(FileExistsError):  # another service was faster
        location.create(name, seal(secret, name, msgspec.msgpack.encode(parts)))
    for older in location.names(prefix):
        if older < newest:
            with suppress(OSError):  # the pruning of cuts reports a missing permission
                location.delete(f"{prefix}/{older}")


def _load(archive: Archive, timeline: str, secret: str | None) -> Parts:
    """Return the newest authentic inventory, or an empty one."""
    prefix = _prefix(timeline)
    for each in reversed(archive.location.names(prefix)):
        name = f"{prefix}/{each}"
        with suppress(FileNotFoundError, BrokenSealError, msgspec.DecodeError):
            content = unseal(secret, name, archive.location.get(name))
            return msgspec.msgpack.decode(content, type=Parts)
    return {}


def _prefix(timeline: str) -> str:
    return f"{recent(timeline)}/parts"
