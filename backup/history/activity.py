"""Tells from a location alone whether a wallet is running: it keeps storing cuts, even if idle."""

import asyncio
import logging
from collections.abc import Collection
from contextlib import suppress
from math import ceil
from typing import Final

from backup.history.stored_cuts import IDLE_CUT_MS, Cut, load_cut
from infra.backup.archive import in_archive_thread
from infra.backup.locations import Location
from infra.backup.timeline import BrokenSealError, cut_numbers
from infra.broker.stored_ends import LEASE_S
from infra.runtime.wall_clock import unix_ms

_log = logging.getLogger(__name__)

_RECENT_CUT_MS: Final = 60_000
"""A wallet whose newest cut is older has stopped, even allowing for its host's clock."""
_SILENCE_S: Final = max(IDLE_CUT_MS // 1_000 + 3, ceil(LEASE_S) + 2)
"""A running wallet stores another cut within this time, even if it is idle. The lease of one that
is cut off has run out by then, and so has the second for which an only reader skips its check.
"""


async def is_running(location: Location, timelines: Collection[str]) -> bool:
    """Return whether the wallet of one of these timelines is running.

    If one has a recent cut, wait to see whether more come. Raise OSError if the location can't be
    read.
    """
    recent_since_ms = unix_ms() - _RECENT_CUT_MS
    newest = await in_archive_thread(_newest_cuts, location, timelines)
    recent = [cut for cut in newest if cut.taken_ms > recent_since_ms]
    # A wallet that has stored a split has stopped, although its backup service may still run.
    may_be_running = any(cut.split is None for cut in recent)
    if not may_be_running:
        return False
    _log.info("Making sure that the wallet of %s has stopped, for %s s.", location, _SILENCE_S)
    for _ in range(_SILENCE_S):
        await asyncio.sleep(1)
        if await in_archive_thread(_has_later_cut, location, recent):
            return True
    return False


def _has_later_cut(location: Location, cuts: Collection[Cut]) -> bool:
    return any(cut_numbers(location, cut.timeline, after=cut.number) for cut in cuts)


def _newest_cuts(location: Location, wanted: Collection[str]) -> list[Cut]:
    """Return the newest cut of each timeline that has a readable one, unauthenticated."""
    cuts = []
    for timeline in wanted:
        numbers = cut_numbers(location, timeline)
        if numbers:
            with suppress(BrokenSealError):
                cuts.append(load_cut(location, timeline, numbers[-1], secret=None))
    return cuts
