"""The slot map in the wallet's bucket. It marks the wallet as existing and lists its partitions.

During a restore, a marker is stored under its key instead, which keeps all services out.
"""

from contextlib import suppress
from typing import Final

from contracts.slot_map import InvalidSlotMapError, SlotMap
from contracts.subjects import SLOT_MAP_SUBJECT
from infra.broker.port import AppendRejectedError, Broker, BrokerError, FatalBrokerError

RESTORING: Final = b"restoring "
"""Prefix of the restore marker. The backup's seal follows it."""


async def ensure_slot_map(broker: Broker, wanted: SlotMap) -> SlotMap:
    """Store the slot map if there is none, and return the stored one. The streams must exist.

    Raise FatalBrokerError if the stored map is corrupt or has a different partition count.
    """
    with suppress(AppendRejectedError):  # there is one already
        await broker.put(SLOT_MAP_SUBJECT, wanted.encode(), expected_revision=0)
    found = await read_slot_map(broker)
    if found.partition_count != wanted.partition_count:
        raise FatalBrokerError(
            f"The slot map belongs to a wallet of {found.partition_count} partitions, not"
            f" {wanted.partition_count}. Set EWALLET_PARTITIONS={found.partition_count}, or use"
            " another server or data folder. To add partitions, run `ewallet split`."
        )
    return found


async def read_slot_map(broker: Broker) -> SlotMap:
    """Return the wallet's slot map. Raise BrokerError if there is none yet.

    Raise FatalBrokerError if it is damaged, or if a backup is being restored.
    """
    found = await broker.value(SLOT_MAP_SUBJECT)
    if found is None:
        raise BrokerError("There is no slot map yet: the writer creates it.")
    if found.data.startswith(RESTORING):
        raise FatalBrokerError(
            "A backup is being restored into this broker, and the restore is not complete. Wait"
            " for `ewallet restore`; if it was interrupted, run it again with the same file."
        )
    try:
        return SlotMap.decode(found.data)
    except InvalidSlotMapError as damage:
        raise FatalBrokerError(
            f"The slot map (key `slot-map` of the bucket `WALLET`) is damaged: {damage}."
            " Without it no account can be found: restore it from a copy of the server's store."
        ) from damage
