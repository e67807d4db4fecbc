"""Keeps a location's promise true when a wallet starts or stops waiting for it.

A waiting wallet's cuts promise that they have all that it has shown. Suppose that the wallet is
then started with another location, or without waiting. A restore from the old location would still
claim to be lossless. So the data folder remembers the promise, and the wallet doesn't pay until it
has withdrawn it.
"""

import asyncio
import logging
from typing import Final

from backup.history.fence import withdraw_promise
from contracts.subjects import SLOT_MAP_SUBJECT
from ewallet.host.data_folder import DataFolder
from infra.backup.archive import in_archive_thread
from infra.backup.cut_counter import CutCounter
from infra.backup.locations import Folder, Location, address_of, location_in
from infra.backup.timeline import timelines
from infra.broker.port import Broker
from infra.recovery.backup_check import wallet_timeline
from infra.recovery.divergence import FIRST_ATTEMPT_S_MAX, why_left_behind
from infra.runtime.process import FatalError
from infra.storage.checked_file import sync_folder
from infra.storage.folders import write_private
from infra.storage.paths import exists

_LOG = logging.getLogger("ewallet")

_FIRST_WAIT: Final = (
    "Payments now wait until %s has them, so a restore from there loses none. They stop while that"
    " location is unavailable.%s EWALLET_BACKUP_WAIT=0 turns waiting off."
)
_BILL: Final = (
    " It gets an upload per payment, up to EWALLET_BACKUP_CUTS_PER_S a second: on Amazon S3, about"
    " $16 a month at one payment a second, and at most about $530 by default."
)
_NOT_WITHDRAWN: Final = (
    "A restore from %s may claim to have every payment, and that can't be withdrawn: %s. %s"
)
_REMEDY: Final = (
    "Make that location available, or start once with its settings and EWALLET_BACKUP_WAIT=0. If"
    " you have moved all its files, or it is gone for good, start once with `ewallet up"
    " --skip-backup-check`."
)
_IF_WAIVED: Final = "Until this wallet has stored a cut there, restore it only with --incomplete."


class Promise:
    """The promise of one data folder, at one start of `ewallet up`."""

    def __init__(
        self, folder: DataFolder, location: Location, secret: str, *, waits: bool, is_waived: bool
    ) -> None:
        """`location` is this start's. If the withdrawal `is_waived`, it is tried only once."""
        self._folder = folder
        self._location = location
        self._secret = secret
        self._waits = waits
        self._is_waived = is_waived
        self._logged = ""

    async def settle(self, broker: Broker) -> bool:
        """Withdraw an outdated promise, and record this start's. Return whether that is done.

        Raise FatalError if the old location shows that this wallet must not run, BrokerError if a
        request to NATS fails, and OSError if the data folder can't be used.
        """
        path = self._folder.backup_promise
        recorded = path.read_text() if exists(path) else ""
        wanted = address_of(self._location) if self._waits else ""
        if recorded == wanted:
            return True
        if recorded and await broker.value(SLOT_MAP_SUBJECT):
            try:
                async with asyncio.timeout(FIRST_ATTEMPT_S_MAX):
                    await self._withdraw(broker, recorded)
            except (OSError, FatalError) as error:
                cause = str(error).removesuffix(".") or "it doesn't respond in time"
                if self._is_waived:
                    _LOG.warning(_NOT_WITHDRAWN, recorded, cause, _IF_WAIVED)
                elif isinstance(error, FatalError):
                    raise
                else:
                    if cause != self._logged:
                        self._logged = cause
                        _LOG.warning(_NOT_WITHDRAWN, recorded, cause, _REMEDY)
                    return False
        if wanted:
            write_private(path, wanted)
            bill = "" if isinstance(self._location, Folder) else _BILL
            _LOG.warning(_FIRST_WAIT, self._location, bill)
        else:
            path.unlink()
            sync_folder(path.parent)
        return True

    async def _withdraw(self, broker: Broker, address: str) -> None:
        """Raise OSError unless the location at an address has stopped promising anything."""
        old = self._location if address == address_of(self._location) else location_in(address)
        timeline = await wallet_timeline(broker)
        if timeline not in await in_archive_thread(timelines, old):
            # An empty or missing folder proves nothing, because its disk may only be absent.
            is_moved = timeline in await in_archive_thread(timelines, self._location)
            if is_moved and not isinstance(old, Folder):
                return
            raise OSError("the wallet's backup is not there")
        if reason := await why_left_behind(broker, old, self._secret, self._folder.root):
            raise FatalError(reason)
        # An unchecked wallet may be a clone, which must not stop its original.
        count = None if self._is_waived else CutCounter(self._folder.root, old).increment()
        await in_archive_thread(withdraw_promise, old, timeline, self._secret, count)
