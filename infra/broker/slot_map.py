"""The slot map in the wallet's bucket. It marks the wallet as existing and lists its partitions.

The same JSON object holds the cluster version, so one compare-and-set creates a wallet together
with its version, and no crash or race can make an existing wallet look new.

During a restore or the creation of a test wallet, a marker is stored under the slot map's key
instead, which keeps all services out.
"""

from contextlib import suppress
from typing import Final, NamedTuple

import msgspec

from contracts.slot_map import InvalidSlotMapError, SlotMap
from contracts.subjects import SLOT_MAP_SUBJECT
from contracts.versions import RELEASE, UNRECORDED, Version
from infra.broker.port import (
    AppendRejectedError,
    Broker,
    BrokerError,
    FatalBrokerError,
)

RESTORING: Final = b"restoring "
"""Prefix of the restore marker. The backup's seal follows it."""
CREATING: Final = b"creating a test wallet"
"""The marker while a test wallet's journals get their first frames."""


class ObsoleteReleaseError(FatalBrokerError):
    """The wallet has turned on a version that is newer than this code."""

    def __init__(self, cluster_version: Version) -> None:
        super().__init__(
            f"The wallet's upgrade to {cluster_version} was finalized, and this program is"
            f" {RELEASE}. Run {cluster_version}. To go back, restore an earlier backup."
        )


class _Versioned(msgspec.Struct):
    """The only field of the stored value that is decoded before the version is known."""

    cluster_version: Version = UNRECORDED


class _Stored(NamedTuple):
    slots: SlotMap
    cluster_version: Version
    revision: int
    """The key's revision, for a compare-and-set."""


def encode_slot_map(slots: SlotMap, cluster_version: Version) -> bytes:
    """Return the value of the slot map's key."""
    fields = msgspec.json.decode(slots.encode())
    return msgspec.json.encode(fields | {"cluster_version": cluster_version})


async def ensure_slot_map(broker: Broker, wanted: SlotMap) -> SlotMap:
    """Store the slot map if there is none, and return the stored one. The streams must exist.

    Raise FatalBrokerError if the stored map is corrupt or has a different partition count.
    """
    with suppress(AppendRejectedError):  # the wallet already has a slot map
        await broker.put(SLOT_MAP_SUBJECT, encode_slot_map(wanted, RELEASE), expected_revision=0)
    stored = await read_slot_map(broker)
    if stored.partition_count != wanted.partition_count:
        raise FatalBrokerError(
            f"The slot map belongs to a wallet of {stored.partition_count} partitions, not"
            f" {wanted.partition_count}. Set EWALLET_PARTITIONS={stored.partition_count}, or use"
            " another server or data folder. To add partitions, run `ewallet split`."
        )
    return stored


async def read_slot_map(broker: Broker) -> SlotMap:
    """Return the wallet's slot map. Raise BrokerError if there is none yet.

    Raise FatalBrokerError if it is damaged or a backup is being restored, and ObsoleteReleaseError
    if the wallet has turned on a newer version.
    """
    return (await _read(broker)).slots


async def read_cluster_version(broker: Broker) -> Version:
    """Return the version that the wallet has turned on. Raise the errors of `read_slot_map`."""
    return (await _read(broker)).cluster_version


async def raise_cluster_version(broker: Broker) -> None:
    """Turn this release on, permanently. The caller must know that no older process runs.

    Raise the errors of `read_slot_map` and `Broker.put`.
    """
    stored = await _read(broker)
    if stored.cluster_version < RELEASE:
        value = encode_slot_map(stored.slots, RELEASE)
        await broker.put(SLOT_MAP_SUBJECT, value, expected_revision=stored.revision)


async def _read(broker: Broker) -> _Stored:
    message = await broker.value(SLOT_MAP_SUBJECT)
    if message is None:
        raise BrokerError("There is no slot map yet: the writer creates it.")
    if message.data.startswith(RESTORING):
        raise FatalBrokerError(
            "A backup is being restored into this broker, and the restore is not complete. Wait"
            " for `ewallet restore`; if it was interrupted, run it again with the same file."
        )
    if message.data == CREATING:
        raise FatalBrokerError(
            "The creation of this test wallet was interrupted. Delete its data folder, and create"
            " it again."
        )
    try:
        cluster_version = msgspec.json.decode(message.data, type=_Versioned).cluster_version
        # A newer release may encode the slot map differently, so check the version first.
        if cluster_version > RELEASE:
            raise ObsoleteReleaseError(cluster_version)
        return _Stored(SlotMap.decode(message.data), cluster_version, message.sequence)
    except (InvalidSlotMapError, msgspec.DecodeError) as damage:
        raise FatalBrokerError(
            f"The slot map (key `slot-map` of the bucket `WALLET`) is damaged: {damage}."
            " Without it no account can be found: restore it from a copy of the server's store."
        ) from damage
