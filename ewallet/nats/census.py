"""Which releases a wallet's processes run, according to the NATS servers' monitoring endpoints.

The servers know more than status reports would tell: they also list processes that are starting,
busy or paused, and commands such as `ewallet sql`. Each connection's name ends with its release.
"""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final

from ewallet.nats.configuration import RELEASE_TAG
from ewallet.nats.permissions import Role
from infra.broker.nats.monitoring import fetch
from infra.runtime.process import FatalError

_CONNECTIONS: Final = "connz?state=all&auth=1&limit=1000000"
_SILENCES: Final = ("Stale Connection", "Slow Consumer")
"""Why a server drops a client that may still be alive. A process that exits closes its socket."""


@dataclass(frozen=True, order=True)
class Process:
    """A process that is connected with a role's password, or may reconnect."""

    name: str
    address: str
    release: str
    """Such as "1.2". Empty for 1.0 and 1.1, and for programs other than ewallet."""
    is_silent: bool
    """Whether NATS dropped it for not responding. It is paused, cut off or without power."""


@dataclass(frozen=True)
class Census:
    """The processes and NATS servers of a wallet."""

    processes: list[Process]
    outdated_servers: list[str]
    """Names of the servers that have another release's configuration and permissions."""


def take_census(monitor_urls: Sequence[str]) -> Census:
    """Query every server. Blocks. Raise FatalError if one is not named or doesn't respond."""
    servers: dict[str, dict[str, Any]] = {}
    connections = []
    for url in monitor_urls:
        try:
            server = fetch(f"{url}/varz")
            connections += fetch(f"{url}/{_CONNECTIONS}")["connections"]
        except OSError as error:
            raise FatalError(
                f"The NATS server at {url} is not responding ({error}), so its clients are unknown."
                " Start it, or correct EWALLET_NATS_MONITOR_URL."
            ) from error
        servers[server["server_name"]] = server
    cluster_size = max(map(_cluster_size, servers.values()))
    if len(servers) < cluster_size:
        raise FatalError(
            f"EWALLET_NATS_MONITOR_URL names {len(servers)} of {cluster_size} NATS servers, so some"
            " clients are unknown. Name all of them, separated by commas."
        )
    outdated = [name for name, each in servers.items() if RELEASE_TAG not in each.get("tags", ())]
    return Census(sorted(set(_processes(connections))), sorted(outdated))


def _cluster_size(server: dict[str, Any]) -> int:
    return int(server["jetstream"].get("meta", {}).get("cluster_size", 1))


def _processes(connections: Iterable[dict[str, Any]]) -> Iterator[Process]:
    """Yield those with an open connection, and those whose latest one was dropped for silence."""
    users = {role.value for role in Role}
    ours = [each for each in connections if each.get("authorized_user") in users]
    ours.sort(key=lambda each: ("stop" not in each, datetime.fromisoformat(each["start"])))
    latest = {each.get("name"): each for each in ours}
    for connection in ours:
        is_open = "stop" not in connection
        is_latest = connection is latest[connection.get("name")]
        is_silent = is_latest and connection.get("reason", "").startswith(_SILENCES)
        if is_open or is_silent:
            name, _, release = connection.get("name", "unnamed").partition("@")
            yield Process(name, connection["ip"], release, is_silent)
