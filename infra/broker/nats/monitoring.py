"""Checks NATS servers through their monitoring endpoints: fsync, health and lost messages.

A wallet on three servers keeps running without one of them, so its status has to report a failing
server.

A server with corrupt files may start without some stored messages, fetch only newer ones from its
peers, and report itself healthy. If it later leads the stream, the others replicate its gaps. Only
its monitoring endpoint reveals them.
"""

import asyncio
import http.client
import json
import logging
import re
import socket
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Collection, MutableMapping
from contextlib import suppress
from typing import Any, Final

import msgspec

from contracts.histogram import Count
from contracts.messages.status import Disk, NatsServer
from contracts.subjects import JOURNAL_STREAM_PREFIX
from infra.broker.port import BrokerError, FatalBrokerError
from infra.storage.integrity import Fault, count_fault

_log = logging.getLogger(__name__)

WATCHDOG_PORT: Final = 6223
"""Where the watchdog of a cluster's server responds to each connection with a report in JSON."""
REPORT_BYTES_MAX: Final = 65_536

_TIMEOUT_S: Final = 2.0
_LOST_MESSAGES: Final = "lost messages of"
_DURATION_PART: Final = re.compile(r"([\d.]+)([^\d.]+)")
_UNITS_US: Final = {"ns": 1e-3, "µs": 1, "ms": 1e3, "s": 1e6, "m": 60e6, "h": 3_600e6}
_DIRECT_OPENER: Final = urllib.request.build_opener(urllib.request.ProxyHandler({}))
"""Ignores `http_proxy`, which is meant for other hosts and can't reach the wallet's own servers."""


def fetch(url: str) -> dict[str, Any]:
    """GET a JSON document. Blocks. Raise OSError if the response is missing or truncated."""
    try:
        with _DIRECT_OPENER.open(url, timeout=_TIMEOUT_S) as response:
            return dict(json.load(response))
    except (http.client.HTTPException, ValueError, TypeError) as error:  # e.g. a dying server
        raise OSError(f"{url}: {error!r}") from error


# --- fsync ---


async def check_sync_always(monitor_urls: str, replicas: int = 1) -> list[str]:
    """Check that servers fsync each write before acknowledging it; return the unreachable ones.

    `monitor_urls` is comma-separated. A writer can start while one server of a cluster is down,
    because that server acknowledges nothing; `watch_health` checks it later. Raise FatalBrokerError
    if a server doesn't always sync or an address is missing, and BrokerError if no server responds.
    """
    urls = [url.strip() for url in monitor_urls.split(",")]
    if len(urls) < replicas:
        raise FatalBrokerError(
            f"EWALLET_NATS_MONITOR_URL names {len(urls)} servers and EWALLET_REPLICAS is "
            f"{replicas}: name the monitoring address of every server, separated by commas."
        )
    responses = await asyncio.gather(*(_syncs_always(url) for url in urls))
    unreachable = [url for url, responded in zip(urls, responses, strict=True) if not responded]
    if len(unreachable) == len(urls):
        raise BrokerError(
            f"{monitor_urls} does not tell whether the server syncs always. Set "
            "EWALLET_NATS_MONITOR_URL to the monitoring address of nats-server (`http: …`). If the "
            "server has disabled JetStream, check its disk and restart it."
        )
    return unreachable


async def _syncs_always(monitor_url: str) -> bool:
    """Return whether a server's JetStream responds. Raise FatalBrokerError unless it always syncs.

    `/varz` won't do: if its first request precedes JetStream's start, it never shows the setting.
    """
    url = f"{monitor_url.rstrip('/')}/jsz"
    if not url.startswith("http://"):
        raise FatalBrokerError(f"EWALLET_NATS_MONITOR_URL must be an http:// address, not {url!r}.")
    try:
        document = await asyncio.to_thread(fetch, url)
    except OSError as error:
        _log.warning("%s is not responding and will be retried: %s", url, error)
        return False
    if document.get("disabled"):
        return False
    if not document.get("config", {}).get("sync_always"):
        raise FatalBrokerError(
            f"nats-server at {monitor_url} runs without `sync_interval: always`: a power cut would "
            "lose acknowledged transfers. Set it in the server's jetstream block and restart it."
        )
    return True


# --- health ---


async def watch_health(
    monitor_urls: str,
    problems: MutableMapping[str, str],
    servers: MutableMapping[str, NatsServer],
    unreachable: Collection[str] = (),
    *,
    interval_s: float = 5.0,
) -> None:
    """Check all servers until cancelled, keeping a message in `problems` for each unhealthy one.

    `servers` gets the latest result for each, by host and port. Once an `unreachable` server
    responds, also check that it always syncs, and raise FatalBrokerError if it doesn't.
    `interval_s` is the time between two checks of a server.
    """
    urls = [url.strip() for url in monitor_urls.split(",")]
    await asyncio.gather(
        *(
            _watch(url, urls, problems, servers, interval_s, syncs=url not in unreachable)
            for url in urls
        )
    )


async def _watch(
    url: str,
    urls: Collection[str],
    problems: MutableMapping[str, str],
    servers: MutableMapping[str, NatsServer],
    interval_s: float,
    *,
    syncs: bool,
) -> None:
    location = urllib.parse.urlsplit(url)
    peers = [each.rstrip("/") for each in urls if each != url]
    healthy_s = time.monotonic()
    fields = {"role": "nats", "component": url}
    while True:
        syncs = syncs or await _syncs_always(url)
        problem = await asyncio.to_thread(_diagnose, url.rstrip("/"), peers)
        if problem != problems.get(url):  # one late response is no outage
            if _LOST_MESSAGES in (problem or problems[url]):  # replicas differ while one lags
                await asyncio.sleep(interval_s)
            problem = await asyncio.to_thread(_diagnose, url.rstrip("/"), peers)
        if problem is not None and problem != problems.get(url):
            event = "changed" if url in problems else "missing"
            _log.warning("%s", problem, extra={"fields": {"event": event, **fields}})
            problems[url] = problem
            if _LOST_MESSAGES in problem:
                count_fault(Fault.LOST_MESSAGES)
        elif problem is None and problems.pop(url, None) is not None:
            duration_s = round(time.monotonic() - healthy_s)
            _log.info(
                "The NATS server at %s works again after %d s.",
                url,
                duration_s,
                extra={"fields": {"event": "returned", **fields, "duration_s": duration_s}},
            )
        if problem is None:
            healthy_s = time.monotonic()
        disk = await asyncio.to_thread(_storage, url.rstrip("/"))
        round_trips = await asyncio.to_thread(_round_trips, url.rstrip("/"))
        fsync_us = None
        if peers and location.hostname:  # a single server has no watchdog
            fsync_us = await asyncio.to_thread(read_fsync_us, location.hostname, WATCHDOG_PORT)
        servers[location.netloc] = NatsServer(problem is None, disk, round_trips, fsync_us)
        await asyncio.sleep(interval_s)


def _diagnose(url: str, peers: Collection[str]) -> str | None:
    """Return what is wrong with a server and what to do, or None if it is healthy. Blocks."""
    try:
        fetch(f"{url}/healthz")
        damaged = damaged_journals(url, peers)
    except urllib.error.HTTPError as error:
        return (
            f"The NATS server at {url} is not healthy: {_reason(error)}. If this persists, check "
            "its disk: if it was full, free some space and restart the server."
        )
    except OSError:
        return f"The NATS server at {url} is not responding. Start it before another one fails."
    if not damaged:
        return None
    return (
        f"The NATS server at {url} {_LOST_MESSAGES} {', '.join(damaged)}, though it calls itself"
        " healthy. While the other servers are intact, nothing is lost: stop it, keep a copy of"
        " its store, empty the store, start it again, and it copies everything from them. Stop or"
        " replace no other server before that. If every server has lost messages, empty no store:"
        " restore the newest backup into a new folder or cluster."
    )


def _storage(url: str) -> Disk | None:
    """Return a server's storage limit and what is left of it, or None if it doesn't say. Blocks.

    NATS doesn't report its disk. Unless configured, the limit follows from the disk's free space.
    """
    try:
        jetstream = fetch(f"{url}/jsz")
        size, used = int(jetstream["config"]["max_storage"]), int(jetstream["storage"])
    except (OSError, KeyError, TypeError, ValueError):
        return None
    return Disk(max(size - used, 0), size) if size > 0 else None


class _WatchdogReport(msgspec.Struct):
    fsync_us: Count | None = None


def read_fsync_us(host: str, port: int) -> int | None:
    """Return how long a watchdog finds that an fsync takes, or None if it doesn't say. Blocks."""
    try:
        with (
            socket.create_connection((host, port), _TIMEOUT_S) as connection,
            connection.makefile("rb") as stream,
        ):
            report = msgspec.json.decode(stream.read(REPORT_BYTES_MAX), type=_WatchdogReport)
    except (OSError, ValueError, msgspec.DecodeError):
        return None
    return report.fsync_us


def _round_trips(url: str) -> dict[str, int]:
    try:
        return slowest_round_trips_us(fetch(f"{url}/routez"))
    except (OSError, KeyError, TypeError, ValueError):
        return {}


def slowest_round_trips_us(routez: dict[str, Any]) -> dict[str, int]:
    """Return the longest round trip to each peer in a server's `/routez`.

    A server has several routes to each peer, and times a ping on each every second. It writes
    durations as Go does, such as "1m2.5s".
    """
    slowest: dict[str, int] = {}
    for route in routez["routes"]:
        parts = _DURATION_PART.findall(route.get("rtt", ""))
        round_trip_us = round(sum(float(number) * _UNITS_US[unit] for number, unit in parts))
        peer = route["remote_name"]
        slowest[peer] = max(slowest.get(peer, 0), round_trip_us)
    return slowest


def damaged_journals(url: str, peers: Collection[str] = ()) -> list[str]:
    """Return the journals from which a server lost messages. Blocks. Raise OSError.

    A lost beginning looks like a truncation, but a truncation is replicated. So a journal is also
    damaged if all `peers` have more of it. One peer proves nothing, because it may lag.
    """
    journals = _journals(url)
    damaged = {name for name, stream in journals.items() if has_gap(stream)}
    with suppress(OSError):  # the peer's own check reports that
        replicas = [_journals(peer) for peer in peers]
        for name, stream in journals.items():
            if replicas and all(_has_more(each.get(name), stream) for each in replicas):
                damaged.add(name)
    return sorted(damaged)


def _has_more(replica: dict[str, Any] | None, stream: dict[str, Any]) -> bool:
    """Return whether a replica has all of a stream's messages, and older ones too."""
    if replica is None or has_gap(replica):
        return False
    theirs, ours = replica["state"], stream["state"]
    return bool(theirs["first_seq"] < ours["first_seq"] and theirs["last_seq"] >= ours["last_seq"])


def _journals(url: str) -> dict[str, dict[str, Any]]:
    """Return a server's view of each journal, by stream name. Blocks. Raise OSError."""
    accounts = fetch(f"{url}/jsz?accounts=1&streams=1&config=1").get("account_details", [])
    return {
        stream["name"]: stream
        for account in accounts
        for stream in account.get("stream_detail", [])
        if stream["name"].startswith(JOURNAL_STREAM_PREFIX)
    }


def has_gap(stream: dict[str, Any]) -> bool:
    """Return whether messages are missing. Journals begin with 1, unless old ones are archived."""
    state = stream["state"]
    archived = 0 if stream["config"]["deny_purge"] else max(state["first_seq"] - 1, 0)
    return bool(archived + state["messages"] < state["last_seq"])


def _reason(error: urllib.error.HTTPError) -> str:
    """Return the server's error message, or the HTTP status if there is none."""
    try:
        return str(json.load(error)["error"])
    except (OSError, ValueError, KeyError):
        return str(error)
