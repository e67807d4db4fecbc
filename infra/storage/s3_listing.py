"""Lists a folder of numbered objects to its end, although deleted ones have left markers.

With versioning, a deleted object leaves a delete marker. SeaweedFS 4.18 counts those against the
1,000 keys of a page, and then reports the listing as complete. So a folder gets an empty *sentinel*
object, which sorts last, before anything in it is deleted. A listing without it has ended early.

    xxxxxxxxxxxxxxxxxxxxxxxxxxxxxx 3001 3002 3003 sentinel
    └─ first page ─┘        ▲ a search finds where the next page must begin

On other stores, the first listing has the sentinel. All calls block, and raise S3Error if a request
fails.
"""

from bisect import bisect_left
from contextlib import suppress
from typing import Final

from infra.storage.s3 import S3Path

SENTINEL: Final = "sentinel"


def provide_sentinel(folder: S3Path) -> None:
    """Store a folder's sentinel, unless it has one."""
    with suppress(FileExistsError):
        (folder / SENTINEL).write_bytes(b"", replace=False)


def numbered_names(folder: S3Path, digits: int, after: int) -> list[str]:
    """Return the sorted names beyond a number, and last the sentinel, if the folder has one.

    Names begin with a number of this many `digits`. A name with more than a page of markers on
    both sides may be missing. So the highest ones are found, unless higher ones were deleted.
    """
    names: list[str] = []
    position = f"{after:0{digits}}"
    while position < SENTINEL:
        page = folder.names(position)
        if not page and _has_more(folder, seems_empty=not names and after == 0):
            page = _page_after_markers(folder, digits, position)
        if not page:
            break
        names += page
        position = page[-1]
    return names


def _has_more(folder: S3Path, *, seems_empty: bool) -> bool:
    """Return whether markers may hide the rest of a folder."""
    if (folder / SENTINEL).exists():
        return True
    # Releases before 2.5 stored no sentinels. A folder that seems empty still shows in its parent.
    parent, _, name = folder.key.rpartition("/")
    if not seems_empty or name not in S3Path(folder.bucket, parent).folders():
        return False
    # With a read-only key, the search still finds the many cuts that those releases couldn't prune.
    with suppress(OSError):
        provide_sentinel(folder)
    return True


def _page_after_markers(folder: S3Path, digits: int, position: str) -> list[str]:
    """Find the next page that is not empty, by exponential search (Bentley and Yao, 1976)."""
    if not position[:digits].isdecimal():  # a stray object, which follows all numbers
        return []
    numbers = range(int(position[:digits]) + 1, 10**digits)

    def page_at(number: int) -> list[str]:
        return [name for name in folder.names(f"{number:0{digits}}") if name > position]

    bound = 1
    while bound < len(numbers) and not page_at(numbers[bound]):
        bound *= 2
    if bound >= len(numbers):
        return []
    index = bisect_left(numbers, True, bound // 2, bound, key=lambda n: bool(page_at(n)))  # noqa: FBT003
    return page_at(numbers[index])
