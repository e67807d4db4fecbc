"""Watches the backup's location for a successor, a stalled backup service and holes.

A location that can't be read never stops payments. Only authenticated evidence of a successor does,
or of a predecessor that went on, because two wallets with the same accounts would spend each
balance twice.
"""

import asyncio
import logging
from collections.abc import Callable, MutableMapping
from itertools import count
from typing import Final, TypeVar

from contracts.subjects import SLOT_MAP_SUBJECT, journal_stream
from infra.backup.archive import Archive, in_archive_thread
from infra.backup.succession import why_stale, why_superseded
from infra.backup.timeline import cut_numbers, timelines_with_cuts
from infra.broker.port import Broker, BrokerError, FatalBrokerError
from infra.runtime.backup_check import backup_fault, wallet_timeline
from infra.runtime.process import FatalError

_log = logging.getLogger(__name__)

_POLL_S: Final = 10.0
_START_S_MAX: Final = 3.0
"""How long a location that hangs may delay a start."""
_POLLS_WITHOUT_CUT_MAX: Final = 9
"""Even an idle wallet gets cuts."""
_POLLS_PER_CUT_LISTING: Final = 6
"""The interval while new cuts appear. A bucket charges for each listing."""
_POLLS_PER_FAULT_CHECK: Final = 30
_FIRST_POLLS: Final = 6
"""Each of the first polls looks for faults: the backup service may be reading a new location."""
_CUTS_LISTED: Final = 100
"""The highest number may be a stray object's, so a listing resumes this many cuts before it."""

_T = TypeVar("_T")


class BackupWatch:
    """One writer's view of its wallet's backup."""

    def __init__(self, broker: Broker, archive: Archive, secret: str) -> None:
        self._broker = broker
        self._archive = archive
        self._location = archive.location
        self._secret = secret
        self._listed_cuts: list[int] = []
        """The highest numbers of the last listing."""
        self._has_had_cut = False

    async def check_start(self) -> None:
        """Raise FatalError if the wallet must not start with this location, or BrokerError."""
        if await self._exists():
            try:
                timeline = await wallet_timeline(self._broker)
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
                timeline = await wallet_timeline(self._broker)
                await in_archive_thread(self._check_owner, timeline)
                is_listing_due = (
                    polls_without_cut >= _POLLS_PER_CUT_LISTING or not self._has_had_cut
                )
                if is_listing_due and await in_archive_thread(self._has_new_cut, timeline):
                    polls_without_cut = 0
                is_check_due = poll < _FIRST_POLLS or poll % _POLLS_PER_FAULT_CHECK == 0
                if is_check_due or faults.keys() & {"backup", "stall"}:
                    check = backup_fault(self._broker, self._archive, self._secret, partition_count)
                    _report(faults, "backup", await check)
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

    def _check_owner(self, timeline: str) -> None:
        """Raise FatalError if a successor has replaced this wallet, or a predecessor went on."""
        if reason := why_superseded(self._location, timeline, self._secret):
            raise FatalError(reason)
        if not self._has_had_cut and (reason := why_stale(self._location, timeline, self._secret)):
            raise FatalError(reason)

    def _has_new_cut(self, timeline: str) -> bool:
        listed = self._listed_cuts
        numbers = cut_numbers(self._location, timeline, after=listed[0] if listed else 0)
        if listed and set(numbers) <= set(listed):  # numbers start again in an emptied location
            numbers = cut_numbers(self._location, timeline)
        self._listed_cuts = numbers[-_CUTS_LISTED:]
        self._has_had_cut |= bool(numbers)
        return not set(self._listed_cuts) <= set(listed)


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
