"""Finds out whether a named location backs a data folder up.

| the location                                                     | result     |
|------------------------------------------------------------------|------------|
| has gone on without this folder, or is another wallet's          | FatalError |
| has no conditional writes, or no hard links                      | FatalError |
| can't be read, has lost the folder's cuts, or can't be restored  | UNCHECKED  |
| denies writes, or fails to store while it has no backup yet      | UNCHECKED  |
| has the backup, and fails to store in an outage or when full     | LAGGING    |
| otherwise                                                        | PASSED     |

Only the first two rows end `ewallet up`. The others may change while it waits. A wallet that waits
for its backup can't lag, so that case is UNCHECKED too.
"""

import asyncio
import logging
from contextlib import suppress
from enum import Enum, auto
from pathlib import Path
from typing import Final

from contracts.subjects import SLOT_MAP_SUBJECT, journal_stream
from infra.backup.archive import Archive, in_archive_thread
from infra.backup.locations import Folder, NoHardLinksError, check_mounted
from infra.backup.succession import why_foreign
from infra.backup.timeline import timelines_with_cuts
from infra.broker.port import ArchiveUnavailableError, Broker, FatalBrokerError
from infra.broker.slot_map import read_slot_map
from infra.recovery.backup_check import backup_fault, check_archive_is_backup
from infra.recovery.divergence import FIRST_ATTEMPT_S_MAX, DivergenceCheck
from infra.runtime.ownership import check_owner
from infra.runtime.process import FatalError
from infra.storage.paths import is_transient
from infra.storage.s3_errors import NoConditionalWritesError, S3Error, TransientS3Error

_LOG = logging.getLogger("ewallet")

_LATER_S_MAX: Final = 120.0
"""How long each step of a later attempt may take. A large backup takes long to list."""


class Result(Enum):
    """What one attempt has found. See the module's table."""

    UNCHECKED = auto()
    LAGGING = auto()
    PASSED = auto()


class LocationCheck:
    """The check of one data folder against its named location. It logs why it has not passed."""

    def __init__(
        self, archive: Archive, secret: str, data_dir: Path, *, accepts_empty: bool, may_lag: bool
    ) -> None:
        """With `accepts_empty`, a location that has lost this folder's cuts counts as a new one."""
        self.is_on_data_disk = False
        """Whether the location has turned out to be a folder on the data folder's device."""
        self._archive = archive
        self._location = archive.location
        self._secret = secret
        self._data_dir = data_dir
        self._may_lag = may_lag
        self._divergence = DivergenceCheck(
            archive.location, secret, data_dir, accepts_empty=accepts_empty
        )
        self._timeout_s = FIRST_ATTEMPT_S_MAX
        self._logged: set[str] = set()

    async def attempt(self, broker: Broker) -> Result:
        """Check once.

        Raise FatalError if the wallet must not run, and BrokerError if a request to NATS fails.
        """
        try:
            return await self._attempt(broker)
        finally:
            self._timeout_s = _LATER_S_MAX

    async def _attempt(self, broker: Broker) -> Result:
        is_new = await broker.value(SLOT_MAP_SUBJECT) is None
        if not is_new and not await self._is_latest(broker):
            return Result.UNCHECKED
        try:
            async with asyncio.timeout(self._timeout_s):
                has_cuts = await in_archive_thread(self._has_cuts)
                fault = "" if is_new else await self._why_not_restorable(broker)
        except (ArchiveUnavailableError, OSError) as error:
            self._report(f"The backup can't be read: {self._describe(error)}.")
            return Result.UNCHECKED
        if is_new and has_cuts:
            return Result.PASSED  # the writers refuse to create a wallet there, and say why
        result = await self._try_writing(has_backup=has_cuts)
        if fault:
            self._report(f"{fault} To let it run, start with `ewallet up --skip-backup-check`.")
            return Result.UNCHECKED
        return result

    async def _is_latest(self, broker: Broker) -> bool:
        """Return False if that is unknown. Raise FatalError if the folder is an old copy."""
        try:
            return await self._divergence.attempt(broker, self._timeout_s)
        except FatalBrokerError:  # the services must start, to report the damage
            return True

    def _has_cuts(self) -> bool:
        check_mounted(self._location)
        return bool(timelines_with_cuts(self._location))

    async def _why_not_restorable(self, broker: Broker) -> str:
        """Return what listings show to be lost, or "". Raise FatalError for a wrong location."""
        with suppress(FatalBrokerError):  # a damaged journal is quarantined, and the others go on
            journal = (await broker.extent(journal_stream(0))).archived_as
            if reason := await in_archive_thread(why_foreign, self._location, journal):
                raise FatalError(reason)
            await check_archive_is_backup(broker, self._archive, self._secret)
            partition_count = (await read_slot_map(broker)).partition_count
            return await backup_fault(broker, self._archive, self._secret, partition_count)
        return ""

    async def _try_writing(self, *, has_backup: bool) -> Result:
        try:
            async with asyncio.timeout(self._timeout_s):
                await in_archive_thread(self._probe)
        except (NoConditionalWritesError, NoHardLinksError) as error:
            raise FatalError(f"The backup can't be stored: {error}.") from None
        except (FatalError, OSError) as error:
            self._report(f"The backup can't be stored: {self._describe(error)}.")
            is_lagging = self._may_lag and has_backup and _is_outage(error)
            return Result.LAGGING if is_lagging else Result.UNCHECKED
        return Result.PASSED

    def _probe(self) -> None:
        """Raise FatalError if a folder is another user's, as a bare mount point may be."""
        location = self._location
        if isinstance(location, Folder):
            self.is_on_data_disk = location.path.stat().st_dev == self._data_dir.stat().st_dev
            check_owner(location.path, ())
        location.probe()

    def _describe(self, error: Exception) -> str:
        """Leave out the name of a temporary file, which differs each time."""
        if isinstance(error, OSError) and error.strerror:
            return (
                f"{self._location} can't be used ({error.strerror}). Check its disk, space and"
                " permissions"
            )
        return str(error).removesuffix(".") or f"{self._location} doesn't respond in time"

    def _report(self, problem: str) -> None:
        if problem not in self._logged:
            self._logged.add(problem)
            _LOG.warning("%s", problem)


def _is_outage(error: Exception) -> bool:
    """Return whether a failed write is an outage or a full disk, and not a mistake in the setup."""
    if isinstance(error, S3Error):
        return isinstance(error, TransientS3Error)
    return is_transient(error)
