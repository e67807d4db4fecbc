"""Checks NATS servers through their monitoring endpoints: fsync, health and lost messages.

A wallet on three servers keeps running without one of them, so the wallet's status has to report a
failing server.

A server with corrupt files may start without some stored messages, fetch only newer ones from its
peers, and report itself healthy. If that server later leads the stream, the others replicate its
gaps. Only its monitoring endpoint reveals the gaps.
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
from typing import Any, Final, NamedTuple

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
_DURATION_PART: Final = re.compile(r"([\d.]+)([^\d.]+)")
_UNITS_US: Final = {"ns": 1e-3, "µs": 1, "ms": 1e3, "s": 1e6, "m": 60e6, "h": 3_600e6}
_DIRECT_OPENER: Final = urllib.request.build_opener(urllib.request.ProxyHandler({}))
"""Ignores `http_proxy`, which is meant for other hosts and can't reach the wallet's own servers."""


class StatusError(OSError):
    """A server responded with an error status. The message is its reason, or else the status."""


def fetch(url: str) -> dict[str, Any]:
    """GET a JSON document. Blocks.

    Raise StatusError for an error status, and OSError if the response is missing or truncated.
    """
    try:
        with _DIRECT_OPENER.open(url, timeout=_TIMEOUT_S) as response:
            return dict(json.load(response))
    except urllib.error.HTTPError as error:
        with error:  # it holds the connection
            raise StatusError(_reason(error)) from error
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
    are_verified = await asyncio.gather(*(_syncs_always(url) for url in urls))
    unreachable = [
        url for url, is_verified in zip(urls, are_verified, strict=True) if not is_verified
    ]
    if len(unreachable) == len(urls):
        raise BrokerError(
            f"{monitor_urls} does not tell whether the server syncs always. Set "
            "EWALLET_NATS_MONITOR_URL to the monitoring address of nats-server (`http: …`). If the "
            "server has disabled JetStream, check its disk and restart it."
        )
    return unreachable


async def _syncs_always(monitor_url: str) -> bool:
    """Return True if a server always syncs, and False if its JetStream doesn't respond.

    Raise FatalBrokerError if the server doesn't always sync. This reads `/jsz`, because `/varz`
    never shows the setting if it was first requested before JetStream had started.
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
    watches = []
    for url in urls:
        peers = [other.rstrip("/") for other in urls if other != url]
        watch = _ServerWatch(url, peers, problems, interval_s)
        watches.append(watch.run(servers, is_sync_verified=url not in unreachable))
    await asyncio.gather(*watches)


class _Problem(NamedTuple):
    """Why a server is unhealthy."""

    text: str
    """What is wrong and what to do, for operators."""
    has_lost_messages: bool = False


class _ServerWatch:
    """Checks one server, and logs each change of its health."""

    def __init__(
        self,
        url: str,
        peers: Collection[str],
        problems: MutableMapping[str, str],
        interval_s: float,
    ) -> None:
        self._url = url
        """The monitoring address as it was configured, which is the server's key in `problems`."""
        self._base_url = url.rstrip("/")
        self._location = urllib.parse.urlsplit(url)
        self._peers = peers
        self._problems = problems
        self._interval_s = interval_s
        self._reports_lost_messages = False
        """Whether the server's entry in `problems` is about lost messages."""
        self._healthy_at_s = time.monotonic()
        self._log_fields = {"role": "nats", "component": url}

    async def run(
        self, servers: MutableMapping[str, NatsServer], *, is_sync_verified: bool
    ) -> None:
        """Check until cancelled. See `watch_health`."""
        while True:
            if not is_sync_verified:
                is_sync_verified = await _syncs_always(self._url)
            problem = await self._confirmed_problem()
            if problem is None:
                self._report_healthy()
            else:
                self._report(problem)
            servers[self._location.netloc] = await self._measure(is_healthy=problem is None)
            await asyncio.sleep(self._interval_s)

    async def _confirmed_problem(self) -> _Problem | None:
        """Diagnose the server, twice if its health has changed: one late response is no outage."""
        problem = await asyncio.to_thread(_diagnose, self._base_url, self._peers)
        if problem is None:
            has_changed = self._url in self._problems
            concerns_lost_messages = self._reports_lost_messages
        else:
            has_changed = problem.text != self._problems.get(self._url)
            concerns_lost_messages = problem.has_lost_messages
        if not has_changed:
            return problem
        if concerns_lost_messages:
            # Replicas also differ while one of them lags, so give it time to catch up.
            await asyncio.sleep(self._interval_s)
        return await asyncio.to_thread(_diagnose, self._base_url, self._peers)

    def _report(self, problem: _Problem) -> None:
        if problem.text == self._problems.get(self._url):
            return
        event = "changed" if self._url in self._problems else "missing"
        _log.warning("%s", problem.text, extra={"fields": {"event": event, **self._log_fields}})
        self._problems[self._url] = problem.text
        self._reports_lost_messages = problem.has_lost_messages
        if problem.has_lost_messages:
            count_fault(Fault.LOST_MESSAGES)

    def _report_healthy(self) -> None:
        if self._url in self._problems:
            del self._problems[self._url]
            self._reports_lost_messages = False
            duration_s = round(time.monotonic() - self._healthy_at_s)
            fields = {"event": "returned", **self._log_fields, "duration_s": duration_s}
            _log.info(
                "The NATS server at %s works again after %d s.",
                self._url,
                duration_s,
                extra={"fields": fields},
            )
        self._healthy_at_s = time.monotonic()

    async def _measure(self, *, is_healthy: bool) -> NatsServer:
        """Return the server's figures for the wallet's status."""
        disk = await asyncio.to_thread(_storage, self._base_url)
        round_trips = await asyncio.to_thread(_round_trips, self._base_url)
        host = self._location.hostname
        if not self._peers or not host:  # a single server has no watchdog
            return NatsServer(is_healthy, disk, round_trips)
        report = await asyncio.to_thread(read_watchdog, host, WATCHDOG_PORT)
        heard = sorted(report.heard)
        return NatsServer(is_healthy, disk, round_trips, report.fsync_us, heard, report.slow_out_s)


def _diagnose(url: str, peers: Collection[str]) -> _Problem | None:
    """Return what is wrong with a server, or None if it is healthy. Blocks."""
    try:
        fetch(f"{url}/healthz")
        damaged = damaged_journals(url, peers)
    except StatusError as error:
        return _Problem(
            f"The NATS server at {url} is not healthy: {error}. If this persists, check "
            "its disk: if it was full, free some space and restart the server."
        )
    except OSError:
        return _Problem(
            f"The NATS server at {url} is not responding. Start it before another one fails."
        )
    if not damaged:
        return None
    if peers:
        precaution = "Stop or replace no other server, and empty no store yet."
    else:
        precaution = "Copy its store, and don't empty it."
    return _Problem(
        f"The NATS server at {url} lost messages of {', '.join(damaged)}, though it calls itself"
        f" healthy. {precaution}"
        ' See "Repair a journal" in docs/operate/runbook.md.',
        has_lost_messages=True,
    )


def _storage(url: str) -> Disk | None:
    """Return a server's storage limit and what is left of it, or None if it doesn't say. Blocks.

    NATS doesn't report its disk. Unless configured, the limit follows from the disk's free space.
    """
    try:
        jetstream = fetch(f"{url}/jsz")
        size = int(jetstream["config"]["max_storage"])
        used = int(jetstream["storage"])
    except OSError, KeyError, TypeError, ValueError:
        return None
    return Disk(max(size - used, 0), size) if size > 0 else None


class WatchdogReport(msgspec.Struct):
    """The part of a watchdog's report that writers export as metrics."""

    fsync_us: Count | None = None
    slow_out_s: Count = 0
    heard: dict[str, object] = {}
    """By the name of each server whose watchdog has just responded to this one."""


def read_watchdog(host: str, port: int) -> WatchdogReport:
    """Return a watchdog's report, or an empty one if it gives none. Blocks."""
    try:
        with (
            socket.create_connection((host, port), _TIMEOUT_S) as connection,
            connection.makefile("rb") as stream,
        ):
            return msgspec.json.decode(stream.read(REPORT_BYTES_MAX), type=WatchdogReport)
    except OSError, ValueError, msgspec.DecodeError:
        return WatchdogReport()


def _round_trips(url: str) -> dict[str, int]:
    try:
        return slowest_round_trips_us(fetch(f"{url}/routez"))
    except OSError, KeyError, TypeError, ValueError:
        return {}


def slowest_round_trips_us(routez: dict[str, Any]) -> dict[str, int]:
    """Return the longest round trip to each peer in a server's `/routez`.

    A server has several routes to each peer, and times a ping on each route every second.
    """
    slowest: dict[str, int] = {}
    for route in routez["routes"]:
        round_trip_us = _duration_us(route.get("rtt", ""))
        peer = route["remote_name"]
        slowest[peer] = max(slowest.get(peer, 0), round_trip_us)
    return slowest


def _duration_us(go_duration: str) -> int:
    """Return the microseconds of a duration as Go writes it.

    >>> _duration_us("1m2.5s")
    62500000
    """
    parts = _DURATION_PART.findall(go_duration)
    return round(sum(float(number) * _UNITS_US[unit] for number, unit in parts))


def damaged_journals(url: str, peers: Collection[str] = ()) -> list[str]:
    """Return the journals from which a server lost messages. Blocks.

    A journal with a gap is damaged. A journal that has lost its beginning looks truncated instead.
    But a real truncation is replicated, so a journal is also damaged if all `peers` have older
    messages of it. One such peer proves nothing, because that peer may lag.

    Raise OSError if the server gives no valid response.
    """
    journals = _journals(url)
    damaged = {name for name, stream in journals.items() if has_gap(stream)}
    with suppress(OSError):  # an unreachable peer is reported by its own check
        journals_by_peer = [_journals(peer) for peer in peers]
        for name, stream in journals.items():
            replicas = [peers_journals.get(name) for peers_journals in journals_by_peer]
            if replicas and all(_has_more(replica, stream) for replica in replicas):
                damaged.add(name)
    return sorted(damaged)


def _has_more(replica: dict[str, Any] | None, stream: dict[str, Any]) -> bool:
    """Return whether a replica has all of a stream's messages, and older ones too."""
    if replica is None or has_gap(replica):
        return False
    theirs = replica["state"]
    ours = stream["state"]
    return bool(theirs["first_seq"] < ours["first_seq"] and theirs["last_seq"] >= ours["last_seq"])


def _journals(url: str) -> dict[str, dict[str, Any]]:
    """Return a server's view of each journal, by stream name. Blocks.

    Raise OSError if the server gives no valid response.
    """
    return {
        stream["name"]: stream
        for stream in fetch_streams(url)
        if stream["name"].startswith(JOURNAL_STREAM_PREFIX)
    }


def fetch_streams(url: str) -> list[dict[str, Any]]:
    """Return the state and configuration of each stream on a server. Blocks.

    Raise OSError if the server gives no valid response.
    """
    accounts = fetch(f"{url}/jsz?accounts=1&streams=1&config=1").get("account_details", [])
    return [stream for account in accounts for stream in account.get("stream_detail", [])]


def has_gap(stream: dict[str, Any]) -> bool:
    """Return whether messages are missing. Journals begin with 1, unless old ones are archived."""
    state = stream["state"]
    may_truncate = not stream["config"]["deny_purge"]
    archived_count = max(state["first_seq"] - 1, 0) if may_truncate else 0
    return bool(archived_count + state["messages"] < state["last_seq"])


def _reason(error: urllib.error.HTTPError) -> str:
    """Return the server's error message, or the HTTP status if there is none."""
    try:
        return str(json.load(error)["error"])
    except OSError, http.client.HTTPException, ValueError, KeyError, TypeError:
        return str(error)
