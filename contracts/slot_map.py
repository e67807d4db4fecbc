"""Hash slots and their assignment to partitions.

A new wallet's partitions have equal, consecutive ranges of slots. A split divides each range: the
partition keeps the first part, and the others go to new partitions, which are forked from it. As in
linear hashing (Litwin, 1980), a fork's number is its parent's plus a multiple of the old count:

    2 partitions    0       1
    4 partitions    0   2   1   3

Source: Redis Cluster specification, "Key distribution model" (CRC16-CCITT, XMODEM variant).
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

from contracts.limits import PARTITION_COUNT_MAX, SLOT_COUNT


def slot_of(account_id: str) -> int:
    """Return the hash slot (0 … 16,383) of an account id. `crc_hqx` is the XMODEM CRC16."""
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
            if not 0 < before < after <= PARTITION_COUNT_MAX or after % before:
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
        return (
            partition % self.partition_counts[0] if partition < self.partition_count else partition
        )

    def any_account_of(self, partition: int) -> str:
        """Return an account id of a partition, to route a command that concerns no account."""
        return next(each for each in map(str, count()) if self.partition_of(each) == partition)

    def encode(self) -> bytes:
        """Return the map as JSON."""
        return msgspec.json.encode(self)

    def partition_of(self, account_id: str) -> int:
        """Return the partition (0 … partition_count - 1) in which an account lives."""
        if self.partition_count == 1:
            return 0
        return self._by_slot[slot_of(account_id)]

    def partitions_of(self, account_ids: NDArray[np.bytes_]) -> NDArray[np.int64]:
        """Return `partition_of` for each id of an array."""
        if self.partition_count == 1:
            return np.zeros(len(account_ids), np.int64)
        crcs = np.fromiter(map(crc_hqx, account_ids.tolist(), repeat(0)), np.int64)
        return self._partitions.take(crcs % SLOT_COUNT)

    @cached_property
    def _partitions(self) -> NDArray[np.int64]:
        """The partition of each slot."""
        slots, partitions = np.arange(SLOT_COUNT), np.zeros(SLOT_COUNT, np.int64)
        for before, after in pairwise((1, *self.partition_counts)):
            partitions += before * (slots * after // SLOT_COUNT % (after // before))
        return partitions

    @cached_property
    def _by_slot(self) -> list[int]:
        """`_partitions` as a list, which is faster for a single slot."""
        by_slot: list[int] = self._partitions.tolist()
        return by_slot


NEVER_SPLIT: Final = SlotMap(1)
"""Stands for any wallet without forks, where only `ancestor_of` matters."""
