"""Detects a wallet that its backup has left behind, such as a disk's clone or earlier snapshot.

The only evidence is an authentic cut of the wallet's timeline. It has events that NATS lacks, or
another copy of the data folder has counted it (`infra.backup.cut_counter`), or it closes the
timeline. A location whose cuts are all missing proves nothing, because a disk that isn't mounted
looks the same.
"""

import asyncio
import logging
from collections.abc import Collection, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from contracts.subjects import journal_stream
from infra.backup.archive import in_archive_thread
from infra.backup.cut_counter import CutCounter
from infra.backup.locations import Location, check_mounted
from infra.backup.succession import (
    CutEnds,
    closed_message,
    closer_of,
    newest_cut_numbers,
    read_cut_ends,
    superseded_by,
    why_foreign,
    why_superseded,
)
from infra.backup.timeline import NEWEST_CUTS_MIN, timeline_of, timelines_with_cuts
from infra.broker.high_water_mark import HighWaterMark
from infra.broker.port import Broker, BrokerError, FatalBrokerError
from infra.recovery.backup_check import wallet_timeline
from infra.recovery.journal_check import JournalMismatchError, check_mark, checked_mark
from infra.recovery.refusal import Refusal

_log = logging.getLogger(__name__)

FIRST_ATTEMPT_S_MAX: Final = 10.0
"""How long a slow or unreachable location may delay a step of the start."""
_RETRY_S: Final = 1.0


class DivergenceCheck:
    """Compares a data folder with its backup at startup, and again later if that times out."""

    def __init__(
        self, location: Location, secret: str, data_dir: Path, *, accepts_empty: bool = False
    ) -> None:
        """With `accepts_empty`, a location that has lost this folder's cuts passes the check."""
        self._location = location
        self._secret = secret
        self._data_dir = data_dir
        self._accepts_empty = accepts_empty
        self._has_passed = False

    async def attempt(self, broker: Broker, timeout_s: float = FIRST_ATTEMPT_S_MAX) -> bool:
        """Compare the wallet with its backup. Return False if that has no result yet.

        Raise FatalError if the wallet must not run, and BrokerError if a request to NATS fails.
        """
        refusal = Refusal(self._data_dir, "divergence", await wallet_timeline(broker))
        is_latest = await refusal.decide(self._location, self._result(broker), timeout_s)
        self._has_passed |= is_latest
        return is_latest

    async def _result(self, broker: Broker) -> str:
        logged = ""
        while True:
            try:
                return await self._why_not_latest(broker)
            except (BrokerError, OSError) as error:
                if str(error) != logged:
                    logged = str(error)
                    _log.warning("The data folder can't be compared with its backup yet: %s", error)
            await asyncio.sleep(_RETRY_S)

    async def _why_not_latest(self, broker: Broker) -> str:
        # This comes first, or a disk that is mounted between the two steps would pass both.
        await self._check_not_emptied(broker)
        if reason := await why_left_behind(broker, self._location, self._secret, self._data_dir):
            return reason
        # Writers look for a successor too, but they start if the location is slow.
        timeline = await wallet_timeline(broker)
        return await in_archive_thread(why_superseded, self._location, timeline, self._secret)

    async def _check_not_emptied(self, broker: Broker) -> None:
        """Raise OSError unless the location still has a backup, or needs none.

        Until an attempt has passed, no command may start a backup there, which would hide the loss.
        """
        counter = CutCounter(self._data_dir, self._location)
        if not self._accepts_empty:
            counter.set_awaited(is_awaited=not self._has_passed)
            if reason := await why_emptied(broker, self._location, self._data_dir):
                raise OSError(reason)
        counter.set_awaited(is_awaited=False)


async def why_emptied(broker: Broker, location: Location, data_dir: Path) -> str:
    """Return a message if a location has lost the cuts that a data folder has stored there, or "".

    Raise BrokerError if a request to NATS fails, and OSError if the location can't be read.
    """
    journal = (await broker.extent(journal_stream(0))).archived_as
    return await in_archive_thread(_why_emptied, location, journal, data_dir)


def _why_emptied(location: Location, journal: str, data_dir: Path) -> str:
    check_mounted(location)
    if not CutCounter(data_dir, location).has_counted():
        return ""
    timeline = timeline_of(journal)
    with_cuts = timelines_with_cuts(location)
    if timeline in with_cuts:
        return ""
    if with_cuts and superseded_by(location, timeline, None):
        return ""  # a wallet that was just split has only its claim, and its parent's cuts
    if why_foreign(location, journal):
        return ""  # another check reports that, with a better remedy
    return (
        f"This wallet was backed up to {location}, but no backup is there now. Mount its disk, or"
        " put its files back. If the backup is lost for good, stop every other copy of this wallet,"
        " and start once with `ewallet up --skip-backup-check`."
    )


async def why_left_behind(
    broker: Broker,
    location: Location,
    secret: str,
    data_dir: Path | None,
    *,
    numbers: Sequence[int] | None = None,
    cut_bytes_max: int | None = None,
    only: Collection[int] | None = None,
) -> str:
    """Return why a wallet can't continue its backup, or "".

    `numbers` are those of its newest cuts, if the caller has listed them. A cut that is larger than
    `cut_bytes_max` is skipped. `only` limits the comparison to some partitions' journals.

    Raise BrokerError if NATS or the archive is unavailable, and OSError if the location can't be
    read.
    """
    timeline = await wallet_timeline(broker)
    if numbers is None:
        await in_archive_thread(check_mounted, location)
        numbers = await in_archive_thread(newest_cut_numbers, location, timeline, secret)
    for number in reversed(numbers[-NEWEST_CUTS_MIN:]):
        with suppress(FileNotFoundError):
            cut = await in_archive_thread(
                read_cut_ends, location, timeline, number, secret, cut_bytes_max
            )
            if cut is None:
                continue
            if successor := await in_archive_thread(closer_of, location, timeline, cut.closure):
                return closed_message(location, successor)
            is_behind = await _is_behind(broker, location, cut, data_dir, only)
            return left_behind_message(location) if is_behind else ""
    if data_dir is not None and CutCounter(data_dir, location).is_awaited:
        return await why_emptied(broker, location, data_dir)
    return ""


def left_behind_message(location: Location) -> str:
    """Return what to tell the operator of a wallet that its backup has left behind."""
    return (
        f"This wallet is not backed up, because the backup in {location} has gone on without it."
        " Either side may have payments that the other lacks, so delete neither. Never let clients"
        ' use both. See "Two wallets share a location" in docs/operate/runbook.md.'
    )


async def _is_behind(
    broker: Broker,
    location: Location,
    cut: CutEnds,
    data_dir: Path | None,
    only: Collection[int] | None,
) -> bool:
    if data_dir is not None:
        counter = CutCounter(data_dir, location)
        if await in_archive_thread(counter.is_behind, cut.count):
            return True
    for partition, journal in cut.journals.items():
        if only is not None and partition not in only:
            continue
        try:
            await checked_mark(broker, partition, data_dir)
        except JournalMismatchError, FatalBrokerError:
            continue  # a damaged journal is quarantined, and the other partitions go on
        end = HighWaterMark(journal.tip.sequence, journal.tip.hash, journal.stream_sequence)
        try:
            await check_mark(broker, partition, end, "the last cut")
        except JournalMismatchError:
            return True
        except FatalBrokerError:
            continue  # a lost journal is quarantined too
    return False
