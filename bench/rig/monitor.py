"""Waits until the journals of a wallet are quiet, by nats-server's counters."""

import json
import time
from typing import Any
from urllib.request import ProxyHandler, build_opener

JOURNAL_PREFIX = "EVT_"
POLL_SECONDS = 0.05
QUIET_SECONDS = 0.25
DRAIN_SECONDS_MAX = 30.0


def settle(monitor_url: str) -> None:
    """Return once the journals are quiet, after DRAIN_SECONDS_MAX at most.

    Transfers may still be under way when a load ends.
    """
    started = last_change = time.monotonic()
    frames = journal_frames(_ask(monitor_url))
    while (now := time.monotonic()) - last_change < QUIET_SECONDS:
        if now - started > DRAIN_SECONDS_MAX:
            break
        time.sleep(POLL_SECONDS)
        newer = journal_frames(_ask(monitor_url))
        if newer != frames:
            frames, last_change = newer, time.monotonic()


def journal_frames(jsz: dict[str, Any]) -> int:
    """Count the messages of all journals in an answer of `/jsz?streams=1`."""
    return sum(
        int(stream["state"]["messages"])
        for account in jsz.get("account_details", [])
        for stream in account.get("stream_detail", [])
        if stream["name"].startswith(JOURNAL_PREFIX)
    )


def _ask(monitor_url: str) -> dict[str, Any]:
    """Ask the monitoring port, which costs the server no message."""
    opener = build_opener(ProxyHandler({}))
    with opener.open(f"{monitor_url}/jsz?streams=1", timeout=5) as response:
        document: dict[str, Any] = json.load(response)
    return document
