"""Watches the backup's location for a successor, a stalled backup service and missing parts.

A location that can't be read never stops payments. Only authenticated evidence of a successor does,
or of a predecessor that went on, because two wallets with the same accounts would spend each
balance twice.
"""

import asyncio
import logging
from collections.abc import Callable, MutableMapping
from itertools import count
from typing import Final, TypeVar

from contracts.partitions import all_partitions
from contracts.subjects import SLOT_MAP_SUBJECT, journal_stream
from infra.backup.archive import Archive, in_archive_thread
from infra.backup.inventory import describe_missing, missing_parts
from infra.backup.succession import successor_of, why_stale
from infra.backup.timeline import cut_numbers, recent, timeline_of, timelines_with_cuts
from infra.broker.port import Broker, BrokerError, FatalBrokerError
from infra.runtime.process import FatalError

_log = logging.getLogger(__name__)

_POLL_S: Final = 10.0
_START_S_MAX: Final = 3.0
"""How long a location that hangs may delay a start."""
_POLLS_WITHOUT_CUT_MAX: Final = 9
"""Even an idle wallet gets cuts."""
_POLLS_PER_LISTING: Final = 30

_T = TypeVar("_T")


class BackupWatch:
    """One writer's view of its wallet's backup."""

    def __init__(self, broker: Broker, archive: Archive, secret: str) -> None:
        self._broker = broker
        self._archive = archive
        self._location = archive.location
        self._secret = secret
        self._newest_cut = 0

    async def check_start(self) -> None:
        """Raise FatalError if the wallet must not start with this location, or BrokerError."""
        if await self._exists():
            try:
                timeline = await self._timeline()
            except FatalBrokerError:  # partition 0 will be quarantined, and the others go on
                return
            await _unless_unreachable(lambda: self._check_owner(timeline))
            return
        if await self._continues_others() and not await self._exists():
            raise FatalError(
                "NATS has journals but no wallet, as after an interrupted restore. Run `ewallet"
                " restore` again with the same backup."
            )
        is_taken = await _unless_unreachable(lambda: timelines_with_cuts(self._location))
        if is_taken and not await self._exists():  # another writer may just have created it
            raise FatalError(
                f"{self._location} has the backup of a wallet, so no empty one is started there. To"
                f" get that wallet back, run `ewallet restore {self._location}`. For a new wallet,"
                " set EWALLET_BACKUP to an empty location."
            )

    async def run(self, partition_count: int, faults: MutableMapping[str, str]) -> None:
        """Keep a message in `faults` for each problem. Raise FatalError if the wallet must stop."""
        polls_without_cut = 0
        for poll in count():
            await asyncio.sleep(_POLL_S)  # noqa: TID251  # a location has to be polled
            polls_without_cut += 1
            reason = "Read the backup service's log."
            try:
                timeline = await self._timeline()
                await in_archive_thread(self._check_owner, timeline)
                if await in_archive_thread(self._has_new_cut, timeline):
                    polls_without_cut = 0
                if poll % _POLLS_PER_LISTING == 0 or "missing parts" in faults:
                    holes = await self._holes(timeline, partition_count)
                    _report(faults, "missing parts", holes)
            except (BrokerError, OSError) as error:
                reason = f"It can't be read: {error}"
            stall = f"The backup in {self._location} is not being updated. {reason}"
            _report(faults, "stall", stall if polls_without_cut >= _POLLS_WITHOUT_CUT_MAX else "")

    async def _exists(self) -> bool:
        found = await self._broker.value(SLOT_MAP_SUBJECT)
        return found is not None

    async def _continues_others(self) -> bool:
        try:
            return (await self._broker.extent(journal_stream(0))).first > 1
        except BrokerError:  # a new wallet has no journals yet
            return False

    async def _timeline(self) -> str:
        return timeline_of((await self._broker.extent(journal_stream(0))).archived_as)

    def _check_owner(self, timeline: str) -> None:
        """Raise FatalError if the location belongs to another wallet."""
        if successor := successor_of(self._location, timeline, self._secret):
            raise FatalError(
                f"This wallet has been replaced by a restore or a split, which is timeline"
                f" {successor} in {self._location}, so it takes no more payments. Keep its data if"
                " it may have payments that the new wallet lacks. To go back to it instead, stop"
                f" the new wallet for good, and move {recent(successor)} out of the location."
            )
        if not self._newest_cut and (reason := why_stale(self._location, timeline, self._secret)):
            raise FatalError(reason)

    def _has_new_cut(self, timeline: str) -> bool:
        newer = cut_numbers(self._location, timeline, after=self._newest_cut)
        self._newest_cut = max(newer, default=self._newest_cut)
        return bool(newer)

    async def _holes(self, timeline: str, partition_count: int) -> str:
        streams = map(journal_stream, all_partitions(partition_count))
        journals = [(await self._broker.extent(each)).archived_as for each in streams]
        missing = await in_archive_thread(
            missing_parts, self._archive, timeline, journals, self._secret
        )
        if not missing:
            return ""
        return (
            f"The backup in {self._location} lacks {describe_missing(missing)}. Restore these parts"
            " from a copy or an earlier version."
        )


async def _unless_unreachable(read: Callable[[], _T]) -> _T | None:
    try:
        async with asyncio.timeout(_START_S_MAX):
            return await in_archive_thread(read)
    except OSError as error:
        _log.warning("Starting without a look at the backup: %r", error)
        return None


def _report(faults: MutableMapping[str, str], key: str, message: str) -> None:
    if not message:
        faults.pop(key, None)
    elif faults.get(key) != message:
        _log.error("%s", message)
        faults[key] = message
