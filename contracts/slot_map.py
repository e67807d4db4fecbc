"""Hash slots and their assignment to partitions.

Source: Redis Cluster specification, "Key distribution model" (CRC16-CCITT, XMODEM variant).
"""

from binascii import crc_hqx
from itertools import count
from typing import Annotated, Final, Self

import msgspec
import numpy as np
from msgspec import Meta, Struct
from numpy.typing import NDArray

from contracts.limits import PARTITION_COUNT_MAX, SLOT_COUNT

_CRC_OF_BYTE: Final = np.array([crc_hqx(bytes([byte]), 0) for byte in range(256)], np.uint16)


def slot_of(account_id: str) -> int:
    """Return the hash slot (0 … 16,383) of an account id. `crc_hqx` is the XMODEM CRC16."""
    return crc_hqx(account_id.encode(), 0) % SLOT_COUNT


class InvalidSlotMapError(Exception):
    """The bytes are not a valid slot map. The message says why."""


class SlotMap(Struct, frozen=True):
    """Maps hash slots to partitions, in contiguous ranges of even size."""

    partition_count: Annotated[int, Meta(ge=1, le=PARTITION_COUNT_MAX)]

    @classmethod
    def decode(cls, data: bytes) -> Self:
        """Read what `encode` wrote. Raise InvalidSlotMapError for anything else."""
        try:
            return msgspec.json.decode(data, type=cls)
        except msgspec.DecodeError as error:
            raise InvalidSlotMapError(f"it is not a slot map: {error}") from error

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
        return slot_of(account_id) * self.partition_count // SLOT_COUNT

    def partitions_of(self, account_ids: NDArray[np.bytes_]) -> NDArray[np.int64]:
        """Return `partition_of` for each id of a fixed-width array, one character at a time."""
        crcs: NDArray[np.integer] = np.zeros(len(account_ids), np.uint16)
        if self.partition_count > 1:
            characters = np.ascontiguousarray(account_ids).view(np.uint8)
            for column in characters.reshape(-1, account_ids.itemsize).T.copy():
                stepped = (crcs << 8) ^ _CRC_OF_BYTE.take((crcs >> 8) ^ column)
                crcs = stepped if column.all() else np.where(column, stepped, crcs)  # 0 is padding
        return (crcs.astype(np.int64) & (SLOT_COUNT - 1)) * self.partition_count // SLOT_COUNT
