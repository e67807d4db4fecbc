"""Finds the streams of a NATS cluster that have no leader, through its monitoring endpoints.

Unlike JetStream's API, these endpoints respond without a quorum and need no permission.
"""

import asyncio
from collections.abc import Sequence
from typing import Any, Final

from contracts.messages.status import LeaderlessStream
from infra.broker.nats.monitoring import fetch_streams

_CHECK_INTERVAL_S: Final = 2.0


class StreamLeaderWatch:
    """The streams for which no responding server knows a leader."""

    def __init__(self, monitor_urls: str) -> None:
        """`monitor_urls` is comma-separated."""
        self._urls = [url.strip().rstrip("/") for url in monitor_urls.split(",")]
        self.leaderless: list[LeaderlessStream] = []
        """Streams that had no leader in both of the last two checks, so not just for a handover."""

    async def run(self) -> None:
        """Check until cancelled."""
        if len(self._urls) == 1:  # a single server holds no elections
            await asyncio.Event().wait()  # until cancelled
        previous: set[LeaderlessStream] = set()
        while True:
            views = await asyncio.gather(*(asyncio.to_thread(_streams, url) for url in self._urls))
            current = _leaderless([replica for view in views for replica in view])
            self.leaderless = sorted(current & previous)
            previous = current
            await asyncio.sleep(_CHECK_INTERVAL_S)


def _streams(url: str) -> list[dict[str, Any]]:
    """Return a server's replicas, or none if it doesn't respond. Blocks."""
    try:
        return fetch_streams(url)
    except OSError:  # `watch_health` reports the unreachable server
        return []


def _leaderless(replicas: Sequence[dict[str, Any]]) -> set[LeaderlessStream]:
    """Return the replicated streams of which no replica knows a leader."""
    led = {replica["name"] for replica in replicas if replica.get("cluster", {}).get("leader")}
    leaderless = set[LeaderlessStream]()
    for replica in replicas:
        if replica["name"] not in led and replica["config"]["num_replicas"] > 1:
            # A replica in memory restarts with an empty Raft log: see `transient_streams`.
            is_in_memory = replica["config"]["storage"] == "memory"
            leaderless.add(LeaderlessStream(replica["name"], needs_all_servers=is_in_memory))
    return leaderless
