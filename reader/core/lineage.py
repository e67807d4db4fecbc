"""Where a journal began, and the splits that it has recorded.

A fork's journal continues that of its parent, so both partitions know the past that they share, and
each serves that past for its own accounts. A query about all accounts would count the shared past
twice, so only the parent reports it in totals, in the list of transfers, and in the event feed.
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
    """The hash that the journal's first frame follows; empty while the journal has no frames."""
    splits: tuple[tuple[PartitionSplit, Cursor], ...] = ()
    """Each split with the cursor after it, oldest first."""

    def leads_to(self, partition: int) -> bool:
        """Return whether the journal belongs to this partition, after the splits so far."""
        if self.splits:
            latest_split, _cursor = self.splits[-1]
            return latest_split.partition == partition
        return self.genesis_hash in {b"", genesis(partition).hash}

    @property
    def partition_count(self) -> int | None:
        """The wallet's number of partitions since the latest split; None if it was never split."""
        if not self.splits:
            return None
        latest_split, _cursor = self.splits[-1]
        return latest_split.partition_counts[-1]

    @property
    def fork(self) -> Cursor | None:
        """Where the partition's own events begin; None if it has inherited none."""
        for split, cursor in reversed(self.splits):
            if split.is_fork:
                return cursor
        return None

    def end_of(self, partition_count: int) -> Cursor | None:
        """Return where the wallet outgrew a number of partitions; None if it hasn't."""
        for split, cursor in self.splits:
            count_before_split = split.partition_counts[-2]
            if count_before_split == partition_count:
                return cursor
        return None
