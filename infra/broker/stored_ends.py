"""How readers and commands learn what the backup has, in a wallet that waits for its backup.

One request to the backup service is the demand for a cut, the wait for it, and a read index. Only
the service that `ewallet up` runs responds. See docs/design/backup.md.
"""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from typing import Final

import msgspec
from msgspec import Struct

from contracts.subjects import STORED_SUBJECT, WALLET_STREAM
from infra.broker.port import Broker, BrokerError

WAITING_MARK: Final = "-waits-for-backup"
"""Part of the NATS server's name, from which every client learns that the wallet waits."""

HELD_S_MAX: Final = 0.5
"""The service responds after this long, even if it has stored nothing that was wanted."""

LEASE_S: Final = 11.0
"""For this long after the upload of a stored cut began, no restore can have replaced the wallet.

A restore first watches the location for longer (`backup.history.activity`).
"""

CUT_WAIT_S: Final = 5.0
"""A command that has waited this long for a cut of the journals takes that for an outage."""

REVISION_WAIT_S: Final = 10.0
"""How long a change to the bucket `WALLET` waits for a cut. The service restarts sooner."""

_RETRY_S: Final = 0.1


class Wanted(Struct, frozen=True):
    """The service responds as soon as it has stored any of these, or at once if there are none."""

    ends: dict[int, int] = {}
    """Stream sequences, by partition."""
    revision: int | None = None
    """A revision of the bucket `WALLET`, which has the API keys and the restore's record."""


class StoredEnds(Struct, frozen=True):
    """The newest cut that the backup service has stored. A restore gets at least this far."""

    ends: dict[int, int]
    """The journals' stream sequences, by partition. They are a consistent cut."""
    revision: int
    lease_s: float
    """What is left of LEASE_S. It is negative once that has run out."""

    def has_any(self, wanted: Wanted) -> bool:
        """Return whether the cut has something that is wanted, or nothing is wanted."""
        reached = [end <= self.ends[partition] for partition, end in wanted.ends.items()]
        if wanted.revision is not None:
            reached.append(wanted.revision <= self.revision)
        return any(reached) or not reached


_DECODER: Final = msgspec.msgpack.Decoder(StoredEnds)


def waits_for_backup(server_name: str) -> bool:
    """Return whether the wallet on this NATS server may show only what its backup has."""
    return WAITING_MARK in server_name


async def request_stored(broker: Broker, wanted: Wanted) -> StoredEnds:
    """Ask the backup service. Raise BrokerError if it is absent, or has stored no cut yet."""
    request = msgspec.msgpack.encode(wanted)
    response = await broker.request(STORED_SUBJECT, request, timeout_s=2 * HELD_S_MAX)
    if not response:
        raise BrokerError("The backup service has stored no cut yet")
    return _DECODER.decode(response)


async def await_stored_ends(
    broker: Broker, ends: Mapping[int, int], timeout_s: float = CUT_WAIT_S
) -> StoredEnds | None:
    """Wait for a cut with all of these stream sequences, by partition, and return it.

    After the timeout, return the newest stored cut instead, or None if the service never responded.
    """
    newest = None
    missing = dict(ends)
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            while True:
                newest = await _request_until_response(broker, Wanted(missing))
                missing = {each: end for each, end in missing.items() if end > newest.ends[each]}
                if not missing:
                    break
    return newest


async def await_stored_revision(broker: Broker, timeout_s: float = REVISION_WAIT_S) -> bool:
    """Wait for a cut with all changes so far to the bucket `WALLET`. Return False on a timeout.

    In a wallet that doesn't wait for its backup, return True at once. Raise BrokerError if NATS
    doesn't report the bucket's revision.
    """
    if not waits_for_backup(broker.server_name):
        return True
    wanted = Wanted(revision=await broker.last_sequence(WALLET_STREAM))
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            while True:
                stored = await _request_until_response(broker, wanted)
                if stored.has_any(wanted):
                    return True
    return False


async def _request_until_response(broker: Broker, wanted: Wanted) -> StoredEnds:
    while True:
        with suppress(BrokerError):
            return await request_stored(broker, wanted)
        await asyncio.sleep(_RETRY_S)
