"""Checks of NATS servers at their monitoring addresses: that they sync, work, and lost nothing.

A wallet on three servers continues without one of them, so its status names a server that fails.

A server whose files were damaged may start without some stored messages, get only newer ones back
from the other servers, and report itself healthy. If it leads the stream one day, the others copy
its gaps. Only its monitoring address shows them.
"""

import asyncio
import http.client
import json
import logging
import urllib.error
import urllib.request
from collections.abc import Collection, MutableMapping
from typing import Any, Final

from contracts.subjects import JOURNAL_STREAM_PREFIX
from infra.broker.port import BrokerError, FatalBrokerError

_log = logging.getLogger(__name__)

_TIMEOUT_S: Final = 2.0
_PAUSE_S: Final = 5.0
"""Time between two checks of a server."""
_DIRECTLY: Final = urllib.request.build_opener(urllib.request.ProxyHandler({}))
"""A proxy that `http_proxy` names is for other hosts: it can't reach the wallet's own servers."""


def fetch(url: str) -> dict[str, Any]:
    """Return the document in a server's answer. Blocks. Raise OSError if it is missing or cut."""
    try:
        with _DIRECTLY.open(url, timeout=_TIMEOUT_S) as response:
            return dict(json.load(response))
    except (http.client.HTTPException, ValueError, TypeError) as error:  # as from a dying server
        raise OSError(f"{url}: {error!r}") from error


# --- fsync ---


async def check_sync_always(monitor_urls: str, replicas: int = 1) -> list[str]:
    """Check that servers fsync each write before they acknowledge it; return the silent ones.

    `monitor_urls` are separated by commas. A writer can start while one server of a cluster is
    down, because that one acknowledges nothing. `watch_health` checks it later. Raise
    FatalBrokerError for a server that doesn't sync always, or if an address is missing. Raise
    BrokerError if no server answers.
    """
    urls = [url.strip() for url in monitor_urls.split(",")]
    if len(urls) < replicas:
        raise FatalBrokerError(
            f"EWALLET_NATS_MONITOR_URL names {len(urls)} servers and EWALLET_REPLICAS is "
            f"{replicas}: name the monitoring address of every server, separated by commas."
        )
    responses = await asyncio.gather(*(_syncs_always(url) for url in urls))
    silent = [url for url, has_answered in zip(urls, responses, strict=True) if not has_answered]
    if len(silent) == len(urls):
        raise BrokerError(
            f"{monitor_urls} does not tell whether the server syncs always. Set "
            "EWALLET_NATS_MONITOR_URL to the monitoring address of nats-server (`http: …`)."
        )
    return silent


async def _syncs_always(monitor_url: str) -> bool:
    """Return whether a server answers that it does. Raise FatalBrokerError if it says otherwise."""
    url = f"{monitor_url.rstrip('/')}/varz"
    if not url.startswith("http://"):
        raise FatalBrokerError(f"EWALLET_NATS_MONITOR_URL must be an http:// address, not {url!r}.")
    try:
        document = await asyncio.to_thread(fetch, url)
    except OSError as error:
        _log.warning("%s does not answer, and is asked again: %s", url, error)
        return False
    if not document.get("jetstream", {}).get("config", {}).get("sync_always"):
        raise FatalBrokerError(
            f"nats-server at {monitor_url} runs without `sync_interval: always`: a power cut would "
            "lose acknowledged transfers. Set it in the server's jetstream block and restart it."
        )
    return True


# --- health ---


async def watch_health(
    monitor_urls: str, faults: MutableMapping[str, str], silent: Collection[str] = ()
) -> None:
    """Check all servers until cancelled. Keep a sentence in `faults` for each that doesn't work.

    Check also whether the silent ones sync always, once they answer. Raise FatalBrokerError if not.
    """
    urls = [url.strip() for url in monitor_urls.split(",")]
    await asyncio.gather(*(_watch(url, faults, syncs=url not in silent) for url in urls))


async def _watch(url: str, faults: MutableMapping[str, str], *, syncs: bool) -> None:
    while True:
        syncs = syncs or await _syncs_always(url)
        fault = await asyncio.to_thread(_fault, url.rstrip("/"))
        if fault is not None and fault != faults.get(url):
            _log.warning("%s", fault)
            faults[url] = fault
        elif fault is None and faults.pop(url, None) is not None:
            _log.warning("The NATS server at %s works again.", url)
        await asyncio.sleep(_PAUSE_S)


def _fault(url: str) -> str | None:
    """Return what is wrong with a server and what to do, or None if it works. Blocks."""
    try:
        fetch(f"{url}/healthz")
        damaged = damaged_journals(url)
    except urllib.error.HTTPError as error:
        return (
            f"The NATS server at {url} is not healthy: {_reason(error)}. If this stays so, look at "
            "its disk: when it was full, make room and restart the server."
        )
    except OSError:
        return f"The NATS server at {url} does not answer. Start it before another one fails."
    if not damaged:
        return None
    return (
        f"The NATS server at {url} lost messages of {', '.join(damaged)}, though it calls itself"
        " healthy. As long as the other servers are whole, nothing is lost: stop it, keep a copy of"
        " its store, empty the store, start it again, and it copies everything from them. Stop or"
        " replace no other server before that. If there is no other server, restore the newest"
        " backup into a new folder."
    )


def damaged_journals(url: str) -> list[str]:
    """Return the journals from which a server lost messages. Blocks. Raise OSError."""
    accounts = fetch(f"{url}/jsz?accounts=1&streams=1&config=1").get("account_details", [])
    return [
        stream["name"]
        for account in accounts
        for stream in account.get("stream_detail", [])
        if stream["name"].startswith(JOURNAL_STREAM_PREFIX) and has_gap(stream)
    ]


def has_gap(stream: dict[str, Any]) -> bool:
    """Return whether messages are missing. Journals begin with 1, unless old ones are archived."""
    state = stream["state"]
    archived = 0 if stream["config"]["deny_purge"] else max(state["first_seq"] - 1, 0)
    return bool(archived + state["messages"] < state["last_seq"])


def _reason(error: urllib.error.HTTPError) -> str:
    """Return the server's own words, or the status if there are none."""
    try:
        return str(json.load(error)["error"])
    except (OSError, ValueError, KeyError):
        return str(error)
