"""Finds the streams of a NATS cluster that have no leader, through its monitoring endpoints.

Those respond without a quorum and need no permission, unlike JetStream's API.
"""

import asyncio
from collections.abc import Sequence
from typing import Any, Final

from contracts.messages.status import LeaderlessStream
from infra.broker.nats.monitoring import fetch

_CHECK_INTERVAL_S: Final = 2.0


class StreamLeaderWatch:
    """The streams for which no responding server knows a leader."""

    def __init__(self, monitor_urls: str) -> None:
        """`monitor_urls` is comma-separated."""
        self._urls = [url.strip().rstrip("/") for url in monitor_urls.split(",")]
        self.leaderless: list[LeaderlessStream] = []
        """Those of the last two checks, so that a brief handover is not reported."""

    async def run(self) -> None:
        """Check until cancelled."""
        if len(self._urls) == 1:  # a single server holds no elections
            await asyncio.Event().wait()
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
        accounts = fetch(f"{url}/jsz?accounts=1&streams=1&config=1").get("account_details", [])
    except OSError:  # `watch_health` reports that
        return []
    return [stream for account in accounts for stream in account.get("stream_detail", [])]


def _leaderless(replicas: Sequence[dict[str, Any]]) -> set[LeaderlessStream]:
    led = {each["name"] for each in replicas if each.get("cluster", {}).get("leader")}
    return {
        LeaderlessStream(each["name"], needs_all_servers=each["config"]["storage"] == "memory")
        for each in replicas
        if each["name"] not in led and each["config"]["num_replicas"] > 1
    }
