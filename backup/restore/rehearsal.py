"""Tells whether a backup file's restore replaces a wallet. Otherwise it is a rehearsal.

See `infra.broker.restore_record`.
"""

from collections.abc import Collection

from backup.history.stored_cuts import load_cut
from infra.backup.locations import Location
from infra.backup.timeline import BrokenSealError, cut_numbers


def supersedes_paying_wallet(location: Location | None, superseded: Collection[str]) -> bool:
    """Return whether one of these timelines has a backup, and is not a rehearsal's. Blocks.

    A backup file doesn't name its timeline, so its restore can only go by what it supersedes. Raise
    OSError if the location can't be read.
    """
    if location is None:
        return False
    return any(_may_pay(location, timeline) for timeline in superseded)


def _may_pay(location: Location, timeline: str) -> bool:
    numbers = cut_numbers(location, timeline)
    if not numbers:  # a restore that was interrupted, or never started
        return False
    try:
        record = load_cut(location, timeline, numbers[-1], secret=None).restore
    except BrokenSealError:
        return True
    return record is None or not record.is_rehearsal
