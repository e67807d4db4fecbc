"""How a restore takes a location over: it claims the timelines there, and fences them."""

from collections.abc import Collection, Sequence
from typing import NamedTuple, Self

from backup.history.fence import Head, close, gone_on_error, read_heads
from backup.history.stored_cuts import Cut, load_cut
from backup.restore.journals import claim_location
from infra.backup.archive import in_archive_thread
from infra.backup.locations import Location
from infra.backup.timeline import BrokenSealError, cut_numbers
from infra.broker.port import Broker
from infra.recovery.backup_check import wallet_timeline


class Takeover(NamedTuple):
    """The timelines that a new wallet replaces in its location."""

    superseded: Sequence[str] = ()
    heads: Sequence[Head] = ()
    """The cuts after which the restore closes them."""

    @classmethod
    def fencing(cls, location: Location, superseded: Sequence[str], secret: str) -> Self:
        """Note where the timelines end. Blocks, and raises OSError if the location can't be read.

        Call this before `check_stopped`, whose wait outlasts the read leases of these very cuts.
        """
        return cls(superseded, read_heads(location, superseded, secret))

    def check_ends_at(self, cut: Cut, location: Location) -> None:
        """Raise FatalError unless the restored cut is the one after which `claim` closes."""
        ends = {head.cut.timeline: head.cut.number for head in self.heads}
        if ends.get(cut.timeline) != cut.number:
            raise gone_on_error(location)

    async def claim(
        self, broker: Broker, location: Location, secret: str, source: Cut | None = None
    ) -> None:
        """Call this within `continuing`. For `source`, see `claim_location`.

        Raise FatalError if one of the timelines has got another cut.
        """
        await claim_location(broker, location, secret, self.superseded, source)
        timeline = await wallet_timeline(broker)
        for head in self.heads:
            await in_archive_thread(close, location, head, timeline)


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
