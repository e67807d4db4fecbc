"""The queues and the leases: streams that may be recreated empty, because senders resend.

No replicated stream is in memory. Such a replica restarts with an empty Raft log, and NATS counts
its vote only if all servers vote, so two servers of three would never elect a leader. A cluster
therefore keeps the leases on disk, and each queue in the memory of one server. When that server is
gone, the partition's leader deletes the queue, and NATS places the new one on another server.

Release 2.0 replicated both in memory, and rejects a queue with one replica. They stay like that
until the upgrade is finalized.
"""

import asyncio
import logging
from contextlib import suppress
from typing import Any, Final

import nats.errors

from contracts.limits import PARTITION_COUNT_MAX
from contracts.partitions import all_partitions
from contracts.subjects import LEASES_STREAM, SLOT_MAP_SUBJECT, WALLET_STREAM, queue_stream
from contracts.versions import Version
from infra.broker.nats.limits import API_TIMEOUT_S
from infra.broker.nats.messages import NatsMessages
from infra.broker.nats.streams import (
    checked_info,
    ensure_stream,
    is_missing,
    leases_config,
    queue_config,
    stream_info,
)
from infra.broker.port import NoResponseError
from infra.broker.slot_map import cluster_version_in

_log = logging.getLogger(__name__)

_IN_MEMORY: Final = Version(2, 0)
"""The cluster version whose queues and leases are replicated in memory. Older ones don't roll."""
_PARTITIONS: Final = {queue_stream(each): each for each in all_partitions(PARTITION_COUNT_MAX)}
_PROBE_HEADERS: Final = {"Nats-Expected-Stream": "none"}
"""A stream rejects a message with these headers, so a probe gets a response but stores nothing."""
_REQUEST_S: Final = 0.5
_DELETION_S: Final = 0.1
"""How long the first request to delete a stream waits. A server that is gone never confirms it."""
_ATTEMPTS_MAX: Final = 16
"""Attempts to reach or replace a queue. At `_REQUEST_S` each, they outlast an election."""


class TransientStreams:
    """Creates and replaces the queues and the leases, on one connection."""

    def __init__(self, connection: NatsMessages, replicas: int) -> None:
        """`replicas` is the replication factor of the wallet's journals."""
        self._connection = connection
        self._replicas = replicas
        self.has_unreplicated_queues = False
        """Whether the wallet is known to be a cluster whose queues have one replica."""
        self._servers: dict[str, str] = {}
        """Queue → the name of its server, as of the last `restore`."""
        self._discarded: set[str] = set()
        """The queues that the next `restore` replaces, even if they respond."""

    async def ensure(self, stream: str) -> None:
        """Create a stream if it is missing. Raise BrokerError."""
        await ensure_stream(self._connection.api, await self._config(stream))

    async def restore(self, stream: str, *, discard: bool = False) -> None:
        """Like `ensure`, but also replace a queue whose server is gone. See `restore_queue`."""
        config = await self._config(stream)
        if stream == LEASES_STREAM or not self.has_unreplicated_queues:
            await ensure_stream(self._connection.api, config)
            return
        if discard:
            self.discard(stream)
        info = await self._reach_or_replace(config)
        self._servers[stream] = info.get("cluster", {}).get("leader", "")

    def is_on(self, stream: str, server: str) -> bool:
        """Return whether a stream is a queue that was last seen on this server."""
        return self._servers.get(stream) == server

    def discard(self, stream: str) -> None:
        """Make the next `restore` replace a queue, even if it responds."""
        self._discarded.add(stream)

    async def _config(self, stream: str) -> dict[str, Any]:
        """Return the configuration that the cluster version calls for. Raise BrokerError.

        Until the version has risen, it is read each time. With an old value, a writer could
        recreate in memory what `convert_streams` has just deleted.
        """
        if self._replicas > 1 and not self.has_unreplicated_queues:
            slot_map = await self._connection.value(SLOT_MAP_SUBJECT)
            self.has_unreplicated_queues = cluster_version_in(slot_map) != _IN_MEMORY
        config = _config_of(stream, self._replicas)
        if self.has_unreplicated_queues:
            return config
        return config | as_in_2_0(self._replicas)

    async def _reach_or_replace(self, config: dict[str, Any]) -> dict[str, Any]:
        """Return the information of a queue that works. Raise BrokerError.

        For 3 s after a server's death, NATS may place the new queue on that same server. Then its
        creation gets no response, and the queue is replaced again. The timeout doubles each time,
        so that a slow cluster can finish a creation too.
        """
        stream, api = config["name"], self._connection.api
        creation_s = _REQUEST_S
        for _ in range(_ATTEMPTS_MAX):
            if stream not in self._discarded:
                try:
                    await self._probe(config["subjects"][-1])
                    return await ensure_stream(api, config)
                except NoResponseError as failure:
                    if isinstance(failure.__cause__, TimeoutError):
                        continue  # the server may only be busy
                    if not isinstance(failure.__cause__, nats.errors.NoRespondersError):
                        raise
            if not await _delete(self._connection, stream):
                continue
            self._discarded.discard(stream)
            try:
                response = await api(f"STREAM.CREATE.{stream}", config, timeout_s=creation_s)
            except NoResponseError:
                creation_s = min(2 * creation_s, API_TIMEOUT_S)
                continue
            info = checked_info(response, config)
            server = info.get("cluster", {}).get("leader")
            _log.info("%s: the queue was recreated on the NATS server %s", stream, server)
            return info
        raise NoResponseError(f"{stream} doesn't respond, and NATS can't replace it now")

    async def _probe(self, subject: str) -> None:
        """Ask a queue for a response. Raise NoResponseError, whose cause tells why there is none.

        NATS reports "no responders" once a server has stopped, or its routes have timed out. A busy
        server keeps its subscriptions, so overload causes only timeouts.
        """
        await self._connection.request(subject, b"", timeout_s=_REQUEST_S, headers=_PROBE_HEADERS)


async def unconverted_streams(connection: NatsMessages, partition_count: int) -> list[str]:
    """Return the streams that are still replicated in memory, as in 2.0. Raise BrokerError."""
    found = []
    for stream in (LEASES_STREAM, *map(queue_stream, all_partitions(partition_count))):
        response = await connection.api(f"STREAM.INFO.{stream}")
        if is_missing(response):
            continue  # a writer creates it
        config = stream_info(response, stream)["config"]
        if config["storage"] == "memory" and config["num_replicas"] > 1:
            found.append(stream)
    return found


async def convert_streams(connection: NatsMessages, partition_count: int) -> None:
    """Replace the streams that are replicated in memory. NATS can't edit a stream's storage.

    No process of 2.0 may run again. All servers must run, or NATS can't place the leases.
    Raise BrokerError. After an interruption, call it again.
    """
    wallet = stream_info(await connection.api(f"STREAM.INFO.{WALLET_STREAM}"), WALLET_STREAM)
    replicas = wallet["config"]["num_replicas"]
    # A writer that has just read the old cluster version may recreate a stream in memory.
    for _ in range(_ATTEMPTS_MAX):
        streams = await unconverted_streams(connection, partition_count)
        if not streams:
            return
        for stream in streams:
            if await _delete(connection, stream):
                await ensure_stream(connection.api, _config_of(stream, replicas))
    raise NoResponseError(f"NATS did not replace {', '.join(streams)}. Check it, and try again.")


def as_in_2_0(replicas: int) -> dict[str, Any]:
    """Return the settings in which the queues and the leases of release 2.0 differ."""
    return {"storage": "memory", "num_replicas": replicas}


def _config_of(stream: str, replicas: int) -> dict[str, Any]:
    if stream == LEASES_STREAM:
        return leases_config(replicas)
    return queue_config(_PARTITIONS[stream])


async def _delete(connection: NatsMessages, stream: str) -> bool:
    """Return whether a stream was deleted, which takes NATS's metadata leader.

    Only the stream's server confirms a deletion. If it is gone, the metadata leader responds to a
    second request that there is no such stream.
    """
    for timeout_s in (_DELETION_S, _REQUEST_S):
        with suppress(NoResponseError):
            response = await connection.api(f"STREAM.DELETE.{stream}", timeout_s=timeout_s)
            if "error" not in response or is_missing(response):
                return True
            await asyncio.sleep(timeout_s)
    return False
