"""What a split will cost, estimated from the sizes of the journals without reading them. Pure."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from contracts.partitions import COORDINATOR
from infra.broker.port import Extent

FIXED_S: Final = 5.0
"""Stopping and starting the wallet, and the command's two servers."""
S_PER_PARTITION: Final = 0.03
"""Creating the streams of a partition, and the consumer that reads its journal back."""
S_PER_BYTE: Final = 14e-9
S_PER_MESSAGE: Final = 150e-6
"""Both count the old journals and the new ones. See "Pause and disk use" in the guide."""

_CROSSING_COST: Final = 1.8
"""The extra CPU time of a single transfer that crosses partitions, relative to one that doesn't.

In docs/benchmarks.md, `transfer` takes 2.3 times as much with 4 partitions, where 3 in 4 cross.
"""


class SplitCost(NamedTuple):
    """An estimate for one replica of the journals."""

    journal_bytes: int
    """The new journals, before any of them is archived."""
    file_bytes: int
    """The split backup."""
    history_bytes: int
    """The new history files, once they are no longer shared with the old ones."""
    duration_s: float
    cpu_factor: float
    """CPU time of a single transfer between random accounts, relative to the present."""

    @property
    def store_bytes(self) -> int:
        """Free space for the new journals. nats-server uses at most three quarters of it."""
        return self.journal_bytes * 4 // 3

    @property
    def needed_bytes(self) -> int:
        """Free space for an embedded wallet's split."""
        return self.store_bytes + self.file_bytes + self.history_bytes


def estimate(extents: Mapping[int, Extent], partition_count: int, history_bytes: int) -> SplitCost:
    """Return the cost of growing to `partition_count`. `extents` has all present journals."""
    before = len(extents) - 1
    factor = partition_count // before
    old_bytes = new_bytes = messages = 0
    for partition, extent in extents.items():
        copies = 1 if partition == COORDINATOR else factor
        # Archived messages are assumed to be as large as those that are still in NATS.
        size = extent.byte_count * extent.last // max(extent.last - extent.first + 1, 1)
        old_bytes += size
        new_bytes += copies * size
        messages += (1 + copies) * extent.last
    copying_s = (old_bytes + new_bytes) * S_PER_BYTE + messages * S_PER_MESSAGE
    return SplitCost(
        journal_bytes=new_bytes,
        file_bytes=old_bytes,
        history_bytes=factor * history_bytes,
        duration_s=FIXED_S + partition_count * S_PER_PARTITION + copying_s,
        cpu_factor=_transfer_cost(partition_count) / _transfer_cost(before),
    )


def crossing_share(partition_count: int) -> float:
    """Return the share of transfers between random accounts that cross partitions."""
    return 1 - 1 / partition_count


def _transfer_cost(partition_count: int) -> float:
    return 1 + _CROSSING_COST * crossing_share(partition_count)
