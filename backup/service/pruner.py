"""Deletes a timeline's superseded cuts and their tails, and moves its bookmark past them."""

import asyncio
from collections.abc import Sequence
from typing import Final

from backup.history.stored_cuts import Cut
from infra.backup.archive import in_archive_thread
from infra.backup.locations import Location
from infra.backup.timeline import (
    Bookmark,
    cut_name,
    cut_numbers,
    read_bookmark,
    store_bookmark,
    tail_name,
    tail_names,
)
from infra.storage.daemon_threads import DaemonThreads

_CONCURRENT_DELETIONS: Final = 8
"""At 30 ms a deletion, this is enough for about 250 cuts or tails a second."""
_in_pruner_thread: Final = DaemonThreads(_CONCURRENT_DELETIONS, "pruner").run
"""Deletions have their own threads, so that they don't delay new cuts in the archive's."""
_FENCE: Final = b"This cut is superseded. Its name fences a backup service, so don't delete it.\n"


async def prune_cuts(
    location: Location, newest: Cut, oldest_kept: int, *, has_tails: bool, bookmark_step: int
) -> None:
    """Delete the cuts before number `oldest_kept`, which is at least 2.

    A fence's content is replaced by a tombstone, so that its name stays taken. The bookmark moves
    only by `bookmark_step` cuts or more, because a bucket keeps its versions.

    Raise OSError if the location fails or forbids deleting.
    """
    timeline = newest.timeline
    # Without the permission, fail before a listing that would grow for ever.
    if oldest_kept - 1 not in newest.fences:
        await in_archive_thread(location.delete, cut_name(timeline, oldest_kept - 1))
    bookmark = await in_archive_thread(read_bookmark, location, timeline)
    is_plausible = 0 < bookmark.oldest_kept <= oldest_kept
    pruned = bookmark.oldest_kept - 1 if is_plausible else 0
    listed = await in_archive_thread(cut_numbers, location, timeline, pruned)
    superseded = {number for number in listed if number < oldest_kept}
    for number in sorted(superseded.intersection(newest.fences)):
        await in_archive_thread(location.replace, cut_name(timeline, number), _FENCE)
    deletable = sorted(superseded.difference(newest.fences))
    await _delete_concurrently(location, [cut_name(timeline, number) for number in deletable])
    if has_tails:
        tails = await in_archive_thread(tail_names, location, timeline, pruned)
        first_kept = tail_name(timeline, oldest_kept)
        await _delete_concurrently(location, [name for name in tails if name < first_kept])
    if abs(newest.full_number - bookmark.newest_full) >= bookmark_step:
        moved = Bookmark(oldest_kept, newest.full_number)
        await in_archive_thread(store_bookmark, location, timeline, moved)


async def _delete_concurrently(location: Location, names: Sequence[str]) -> None:
    for start in range(0, len(names), _CONCURRENT_DELETIONS):
        chunk = names[start : start + _CONCURRENT_DELETIONS]
        await asyncio.gather(*(_in_pruner_thread(location.delete, name) for name in chunk))
