"""Hash slots and their assignment to partitions.

A new wallet's partitions have equal, consecutive ranges of slots. A split divides each range: the
partition keeps the first part, and the others go to new partitions, which are forked from it. As in
linear hashing (Litwin, 1980), a fork's number is its parent's plus a multiple of the old count:

    2 partitions    0       1
    4 partitions    0   2   1   3

Only the root of an id is hashed, so `ann` and `ann@credit` share a slot, and no split parts them.

Source: Redis Cluster specification, "Key distribution model" (CRC16-CCITT, XMODEM variant) and
"Hash tags".
"""

from binascii import crc_hqx
from collections.abc import Sequence
from functools import cached_property
from itertools import count, pairwise, repeat
from typing import Annotated, Final, Self

import msgspec
import numpy as np
from msgspec import Meta, Struct
from numpy.typing import NDArray

from contracts.arrays import Numbers
from contracts.identifiers import root_of
from contracts.limits import PARTITION_COUNT_MAX, SLOT_COUNT


def slot_of(account_id: str) -> int:
    """Return the hash slot (0 … 16,383) of an account id. `crc_hqx` is the XMODEM CRC16."""
    if "@" in account_id:  # most ids are their own root, and skip the call
        account_id = root_of(account_id)
    return crc_hqx(account_id.encode(), 0) % SLOT_COUNT


class InvalidSlotMapError(Exception):
    """The bytes are not a valid slot map. The message says why."""


_Count = Annotated[int, Meta(ge=1, le=PARTITION_COUNT_MAX)]


class SlotMap(Struct, frozen=True, omit_defaults=True, dict=True):
    """Maps hash slots to partitions. Raise ValueError if no splits lead to these counts."""

    partition_count: _Count
    former_counts: tuple[_Count, ...] = ()
    """The number of partitions before each split, oldest first."""

    def __post_init__(self) -> None:
        for before, after in pairwise(self.partition_counts):
            has_grown = 0 < before < after <= PARTITION_COUNT_MAX
            if not has_grown or after % before != 0:
                raise ValueError(f"{before} partitions can't be split into {after}")

    @classmethod
    def of(cls, partition_counts: Sequence[int]) -> Self:
        """Return the map with these `partition_counts`."""
        return cls(partition_counts[-1], tuple(partition_counts[:-1]))

    @property
    def partition_counts(self) -> tuple[int, ...]:
        """Every number of partitions that the wallet has had, oldest first."""
        return (*self.former_counts, self.partition_count)

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Read what `encode` wrote. Raise InvalidSlotMapError for anything else."""
        try:
            return msgspec.json.decode(data, type=cls)
        except msgspec.DecodeError as error:
            raise InvalidSlotMapError(f"it is not a slot map: {error}") from error

    def ancestor_of(self, partition: int) -> int:
        """Return the original partition from which a fork descends, and any other unchanged."""
        if partition >= self.partition_count:  # the coordinator is never forked
            return partition
        return partition % self.partition_counts[0]

    def any_account_of(self, partition: int) -> str:
        """Return an account id of a partition, to route a command that concerns no account."""
        candidates = map(str, count())  # "0", "1", "2", …
        return next(id_ for id_ in candidates if self.partition_of(id_) == partition)

    def encode(self) -> bytes:
        """Return the map as JSON."""
        return msgspec.json.encode(self)

    def partition_of(self, account_id: str) -> int:
        """Return the partition (0 … partition_count - 1) in which an account lives."""
        if self.partition_count == 1:
            return 0
        return self._by_slot[slot_of(account_id)]

    def partitions_of(self, account_ids: NDArray[np.bytes_]) -> Numbers:
        """Return `partition_of` for each id of an array."""
        if self.partition_count == 1:
            return np.zeros(len(account_ids), np.int64)
        # This is `slot_of` for each id, without a Python call for each.
        roots = account_ids.tolist()
        if b"@" in account_ids.tobytes():
            roots = [account_id.partition(b"@")[0] for account_id in roots]
        crcs = map(crc_hqx, roots, repeat(0))
        slots = np.fromiter(crcs, np.int64) % SLOT_COUNT
        return self._partitions.take(slots)

    @cached_property
    def _partitions(self) -> Numbers:
        """The partition of each slot."""
        return _assign_slots(self.partition_counts, SLOT_COUNT)

    @cached_property
    def _by_slot(self) -> list[int]:
        """`_partitions` as a list, which is faster for a single slot."""
        by_slot: list[int] = self._partitions.tolist()
        return by_slot


def _assign_slots(partition_counts: Sequence[int], slot_count: int) -> Numbers:
    """Return the partition of each slot, after a wallet has had these numbers of partitions.

    >>> _assign_slots([2], 4).tolist()
    [0, 0, 1, 1]
    >>> _assign_slots([2, 4], 4).tolist()
    [0, 2, 1, 3]
    """
    slots = np.arange(slot_count)
    partitions = np.zeros(slot_count, np.int64)
    # The first assignment works like a split of a single partition.
    for before, after in pairwise((1, *partition_counts)):
        ranges = slots * after // slot_count  # which of the `after` equal ranges has the slot
        parts = ranges % (after // before)  # which part of its parent's range that is, from 0
        partitions += parts * before
    return partitions


NEVER_SPLIT: Final = SlotMap(1)
"""Stands for any wallet without forks, where only `ancestor_of` matters."""
