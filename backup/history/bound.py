"""How far a command may read the journals of a wallet that waits for its backup.

Suppose that Ann's payment is in the journal, but in no stored cut. An export that showed it, or a
checkpoint that named its frame, would be contradicted by a restore. So a command reads exactly up
to a stored cut, which is consistent by itself. It takes the first of these that it can get:

1. a cut with all that the journals had when the reading began, from the backup service
2. during an outage, the newest cut that the service has stored
3. if the service is silent or the wallet is stopped, the newest authentic cut in the location

An export also rescues a stopped wallet whose location is gone. So a backup service that stops
leaves its last cut's ends in the data folder, as high-water marks. If the journals end there, the
location isn't needed.
"""

from collections.abc import Callable, Iterable, Mapping
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from backup.history.stored_cuts import Cut, JournalCut, load_cut
from infra.backup.archive import in_archive_thread
from infra.backup.locations import Location
from infra.backup.succession import newest_cut_numbers, superseded_by
from infra.backup.timeline import BrokenSealError
from infra.broker.high_water_mark import (
    HighWaterMark,
    HighWaterMarkFile,
    high_water_mark_path,
    newest_high_water_mark_path,
    read_high_water_mark,
)
from infra.broker.port import Broker
from infra.broker.stored_ends import await_stored_ends
from infra.recovery.backup_check import wallet_timeline
from infra.recovery.journal_check import JournalMismatchError, check_mark
from infra.runtime.process import FatalError

_MARK_OWNER: Final = "stored"


def record_stored_marks(data_dir: Path, cut: Cut) -> None:
    """Record where the journals end in a stored cut, if the disk allows."""
    for partition, journal in cut.journals.items():
        path = high_water_mark_path(data_dir, partition, _MARK_OWNER)
        with suppress(OSError), closing(HighWaterMarkFile(path)) as file:
            file.record(*_mark_of(journal))


def _mark_of(journal: JournalCut) -> HighWaterMark:
    return HighWaterMark(journal.tip.sequence, journal.tip.hash, journal.stream_sequence)


class StoredBound:
    """The stored cut at which all of one command's readings end."""

    def __init__(
        self,
        broker: Broker,
        location: Location | None,
        secret: str | None,
        *,
        stopped_in: Path | None = None,
        on_behind: Callable[[], None] = lambda: None,
    ) -> None:
        """`stopped_in` is the data folder of a wallet that isn't running.

        `on_behind` is called once if the cut turns out to lack the journals' newest frames.
        """
        self.is_behind = False
        """Whether the cut lacks frames that the journals had when the first reading began."""
        self.is_from_service = False
        """Whether the backup service has reported the cut. Only then can readers reach it too."""
        self._broker = broker
        self._location = location
        self._secret = secret
        self._stopped_in = stopped_in
        self._on_behind = on_behind
        self._ends: Mapping[int, int] | None = None

    async def ends(self, present: Mapping[int, int]) -> Mapping[int, int]:
        """Return the cut's stream sequences, given the journals' present ones, by partition.

        The first call chooses the cut. Raise FatalError if no stored cut can be found, and
        BrokerError if a request to NATS fails.
        """
        if self._ends is None:
            stored = await self._choose(present)
            self._ends = stored
            self.is_behind = any(stored[partition] < end for partition, end in present.items())
            if self.is_behind:
                self._on_behind()
        return self._ends

    async def _choose(self, present: Mapping[int, int]) -> Mapping[int, int]:
        if self._stopped_in is None:
            reported = await await_stored_ends(self._broker, present)
            if reported is not None:
                self.is_from_service = True
                return reported.ends
        elif _ends_at_stored_marks(self._stopped_in, present):
            return present
        try:
            return await self._ends_in_location(present)
        except (OSError, BrokenSealError) as error:
            raise self._unknown_error(f"{self._location} can't be read: {error}") from error

    async def _ends_in_location(self, present: Mapping[int, int]) -> Mapping[int, int]:
        location = self._location
        secret = self._secret
        if location is None or secret is None:
            raise self._unknown_error("EWALLET_BACKUP or EWALLET_BACKUP_SECRET_FILE is not set")
        timeline = await wallet_timeline(self._broker)
        numbers = await in_archive_thread(newest_cut_numbers, location, timeline, secret)
        if not numbers:
            # A restored or split wallet has no cut until it starts. All its frames are from the
            # backup, so long as no writer has run.
            has_claim = bool(await in_archive_thread(superseded_by, location, timeline, secret))
            if has_claim and self._stopped_in and not _has_run(self._stopped_in, present):
                return present
            raise self._unknown_error(f"{location} has no cut of this wallet")
        cut = await in_archive_thread(load_cut, location, timeline, numbers[-1], secret)
        for partition in present:
            mark = _mark_of(cut.journals[partition])
            try:
                await check_mark(self._broker, partition, mark, "the last cut")
            except JournalMismatchError:
                raise self._diverged_error() from None
        return {partition: journal.stream_sequence for partition, journal in cut.journals.items()}

    def _unknown_error(self, problem: str) -> FatalError:
        state = "It is stopped" if self._stopped_in else "Its backup service doesn't respond"
        return FatalError(
            "This wallet shows only what its backup has, and how much that is can't be found out."
            f" {state}, and {problem}. Correct that, and run the command again. If the backup is"
            " lost, first start the wallet with `ewallet up --skip-backup-check`. It then stops"
            " waiting, and shows all its events."
        )

    def _diverged_error(self) -> FatalError:
        return FatalError(
            f"The last cut in {self._location} has events that this wallet's journals lack, so the"
            " data folder is an outdated copy, or is damaged. To read the backup instead, add"
            ' --backup. See "Two wallets share a location" in docs/operate/runbook.md.'
        )


def _ends_at_stored_marks(data_dir: Path, present: Mapping[int, int]) -> bool:
    for partition, end in present.items():
        mark = read_high_water_mark(high_water_mark_path(data_dir, partition, _MARK_OWNER))
        marked = mark.stream_sequence if mark else 0
        if end != marked:
            return False
    return True


def _has_run(data_dir: Path, partitions: Iterable[int]) -> bool:
    return any(newest_high_water_mark_path(data_dir, each) for each in partitions)
