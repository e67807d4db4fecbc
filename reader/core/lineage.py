"""Where a journal began, and the splits that it has recorded.

A fork's journal continues that of its parent, so both know the past that they share. Each
serves it for its own accounts. Queries about all accounts would count it twice, so there the parent
alone responds for it: in totals, in the list of transfers, and in the event feed.
"""

from typing import NamedTuple

from msgspec import Struct

from contracts.chain import Tip, genesis
from contracts.messages.events import PartitionSplit


class Cursor(NamedTuple):
    """How far a journal is projected: the tip, and the stream sequence of the tip's frame."""

    tip: Tip
    stream_sequence: int
    """0 before the first frame."""


class Lineage(Struct, frozen=True, array_like=True):
    """The wallet's lineage, as far as one journal has recorded it."""

    genesis_hash: bytes = b""
    """The hash that its first frame follows; empty while it has none."""
    splits: tuple[tuple[PartitionSplit, Cursor], ...] = ()
    """Each split with the cursor after it, oldest first."""

    def leads_to(self, partition: int) -> bool:
        """Return whether the journal is this partition's by now."""
        if self.splits:
            return self.splits[-1][0].partition == partition
        return self.genesis_hash in {b"", genesis(partition).hash}

    @property
    def partition_count(self) -> int | None:
        """The wallet's number of partitions since the latest split; None if it was never split."""
        return self.splits[-1][0].partition_counts[-1] if self.splits else None

    @property
    def fork(self) -> Cursor | None:
        """Where the partition's own events begin; None if all are its own."""
        return next((cursor for split, cursor in reversed(self.splits) if split.is_fork), None)

    def end_of(self, partition_count: int) -> Cursor | None:
        """Return where the wallet outgrew a number of partitions; None if it hasn't."""
        ends = (at for split, at in self.splits if split.partition_counts[-2] == partition_count)
        return next(ends, None)
