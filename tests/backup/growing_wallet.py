"""Journals that grow step by step, and a check of the continuous backup that follows them."""

from dataclasses import dataclass
from functools import cache
from typing import Final

from backup.history.stored import StoredHistory
from backup.history.stored_cuts import choose_timeline, read_cut
from backup.service.cut_writer import CutWriter
from backup.service.limits import CutLimits
from contracts.messages.events import PREVIOUS_JOURNAL_FORMAT
from contracts.slot_map import SlotMap
from infra.backup.archive import Archive
from infra.backup.locations import Location
from infra.broker.port import Broker
from infra.broker.slot_map import ensure_slot_map
from tests.backup.backup_world import (
    PARTITIONS,
    Frames,
    by_partition,
    frames_of,
    history,
    store,
)

SECRET: Final = "s" * 32
SMALL: Final = CutLimits(part_bytes=1_000, increments=2, superseded_ms=0, idle_ms=10**9)


@cache
def all_frames() -> Frames:
    """Return a history in the previous release's format, so that it can read the backup too."""
    return history(1, transfers=80, journal_format=PREVIOUS_JOURNAL_FORMAT).written


@dataclass
class GrowingWallet:
    broker: Broker
    count: int = 0
    """The number of `all_frames` that the journals have."""

    @classmethod
    async def on(cls, broker: Broker) -> GrowingWallet:
        await broker.ensure_streams(PARTITIONS)
        await ensure_slot_map(broker, SlotMap(PARTITIONS))
        return cls(broker)

    async def grow(self, count: int = 10) -> None:
        """Append frames. A duplicate of the last one follows, which the chain skips."""
        frames = all_frames()[self.count : self.count + count]
        assert len(frames) == count
        await store(self.broker, [*frames, frames[-1]])
        self.count += count

    def cut_writer(
        self, location: Location, secret: str = SECRET, archive: Archive | None = None
    ) -> CutWriter:
        return CutWriter(self.broker, location, secret, archive=archive, limits=SMALL)


def stored(location: Location, secret: str | None = SECRET) -> StoredHistory:
    return StoredHistory(location, read_cut(location, choose_timeline(location, None), secret))


async def backed_up(location: Location, secret: str | None = SECRET) -> int:
    """Check that a location has exactly the first of `all_frames`, and return their number."""
    found = stored(location, secret)
    for journal in found.cut.journals.values():
        expected = range(max(journal.archived, 1), journal.stream_sequence + 1)
        assert [each.sequence for each in journal.messages] == list(expected)
    frames = await frames_of(found)
    assert by_partition(frames) == by_partition(all_frames()[: len(frames)])
    return len(frames)
