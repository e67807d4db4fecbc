"""What a split will cost, estimated from the sizes of the journals without reading them. Pure."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from contracts.partitions import COORDINATOR
from infra.backup.archive import PART_BYTES
from infra.broker.port import Extent

FIXED_S: Final = 5.0
"""Stopping and starting the wallet, and the command's two servers."""
S_PER_PARTITION: Final = 0.03
"""Creating the streams of a partition."""
S_PER_BYTE: Final = 14e-9
S_PER_APPEND: Final = 150e-6
"""For each frame of the old journals and the new ones, if all go through NATS."""
S_PER_READ: Final = 45e-6
"""For each frame that is copied from NATS to the archive."""

_CROSSING_COST: Final = 1.8
"""The extra CPU time of a single transfer that crosses partitions, relative to one that doesn't.

In `python -m bench`, `transfer` takes 2.3 times as much with 4 partitions, where 3 in 4 cross.
"""


class SplitCost(NamedTuple):
    """An estimate for one replica of the journals."""

    read_bytes: int
    """What is copied out of NATS: to the archive, or without one to a backup file."""
    written_bytes: int
    """What the new journals don't inherit: their first parts, or without an archive everything."""
    duration_s: float


def estimate(
    extents: Mapping[int, Extent], partition_count: int, archived: Mapping[int, int] | None
) -> SplitCost:
    """Return the cost of growing to `partition_count`. `extents` has all present journals.

    `archived` has the number of each one's messages that are in parts already, and is None if the
    split has no archive.
    """
    factor = partition_count // (len(extents) - 1)
    read_bytes = written_bytes = 0
    duration_s = FIXED_S + partition_count * S_PER_PARTITION
    for partition, extent in extents.items():
        copies = 1 if partition == COORDINATOR else factor
        messages = max(extent.last - (archived[partition] if archived else 0), 0)
        # Archived messages are assumed to be as large as those that are still in NATS.
        size = extent.byte_count * messages // max(extent.last - extent.first + 1, 1)
        read_bytes += size
        if archived is None:
            written_bytes += copies * size
            duration_s += (1 + copies) * messages * S_PER_APPEND
        else:
            written_bytes += copies * min(size, PART_BYTES)
            duration_s += messages * S_PER_READ
    duration_s += (read_bytes + written_bytes) * S_PER_BYTE
    return SplitCost(read_bytes, written_bytes, duration_s)


def cpu_factor(before: int, after: int) -> float:
    """Return how a split multiplies the CPU time of a single transfer between random accounts."""
    return _transfer_cost(after) / _transfer_cost(before)


def crossing_share(partition_count: int) -> float:
    """Return the share of transfers between random accounts that cross partitions."""
    return 1 - 1 / partition_count


def _transfer_cost(partition_count: int) -> float:
    return 1 + _CROSSING_COST * crossing_share(partition_count)
