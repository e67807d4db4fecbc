"""Hash slots and their assignment to partitions.

Source: Redis Cluster specification, "Key distribution model" (CRC16-CCITT, XMODEM variant).
"""

from binascii import crc_hqx
from typing import Annotated, Self

import msgspec
from msgspec import Meta, Struct

from contracts.limits import PARTITION_COUNT_MAX, SLOT_COUNT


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

    def encode(self) -> bytes:
        """Return the map as JSON."""
        return msgspec.json.encode(self)

    def partition_of(self, account_id: str) -> int:
        """Return the partition (0 … partition_count - 1) in which an account lives."""
        if self.partition_count == 1:
            return 0
        return slot_of(account_id) * self.partition_count // SLOT_COUNT
