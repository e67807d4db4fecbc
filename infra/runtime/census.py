"""Which releases a wallet's processes run, according to the NATS servers' monitoring endpoints.

The servers know more than status reports would tell: they also list processes that are starting,
busy or paused, and commands such as `ewallet sql`. Each connection's name ends with its release.
"""

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final

from contracts.versions import RELEASE, RELEASE_TAG
from infra.broker.nats.monitoring import fetch
from infra.broker.nats.nearest import PROBE_PREFIX
from infra.runtime.process import FatalError

_CONNECTIONS: Final = "connz?state=all&auth=1&limit=1000000"
_USERS: Final = ("writer", "reader", "proxy")
_SILENCES: Final = ("Stale Connection", "Slow Consumer")
"""Why a server drops a client that may still be alive. A process that exits closes its socket."""


@dataclass(frozen=True, order=True)
class Process:
    """A process that is connected with a role's password, or may reconnect."""

    name: str
    address: str
    release: str
    """Such as "2.0", or "an unknown release" if the connection names none."""
    is_silent: bool
    """Whether NATS dropped it for not responding. It is paused, cut off or without power."""


@dataclass(frozen=True)
class Census:
    """The processes and NATS servers of a wallet."""

    processes: list[Process]
    outdated_servers: list[str]
    """Names of the servers that have another release's configuration and permissions."""

    def obstacles(self, gone: Collection[str] = ()) -> Iterator[str]:
        """Yield a sentence about everything that is not of this release, with what to do.

        `gone` names silent processes that are known to have ended.
        """
        for process in self.processes:
            if process.release == str(RELEASE):
                continue
            found = f"{process.name} at {process.address} runs {process.release}"
            if not process.is_silent:
                yield f"{found}. Replace it with {RELEASE}, or stop it."
            elif process.name not in gone:
                yield (
                    f"{found}, and stopped responding without exiting. Make sure that it has ended,"
                    f" and then run `ewallet upgrade finalize --gone {process.name}`."
                )
        for server in self.outdated_servers:
            yield (
                f"The NATS server {server} lacks the configuration of {RELEASE}. Generate it with"
                " `ewallet cluster-config`, and restart the server."
            )


def take_census(monitor_urls: str, own_name: str) -> Census:
    """Query every server for its clients, except the caller's connection `own_name`. Blocks.

    `monitor_urls` is comma-separated. Raise FatalError if a server is not named or doesn't respond,
    or if these are not the servers to which the caller is connected.
    """
    servers: dict[str, dict[str, Any]] = {}
    connections = []
    for listed in monitor_urls.split(","):
        url = listed.strip().rstrip("/")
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
    processes = set(_processes(connections))
    others = [each for each in processes if each.name != own_name]
    lists_caller = len(others) < len(processes)
    if not lists_caller:
        raise FatalError(
            f"The NATS servers at {monitor_urls} don't list this process's own connection. Set"
            " EWALLET_NATS_MONITOR_URL to the servers of EWALLET_NATS_URL."
        )
    outdated = [name for name, each in servers.items() if RELEASE_TAG not in each.get("tags", ())]
    return Census(sorted(others), sorted(outdated))


def _cluster_size(server: dict[str, Any]) -> int:
    return int(server["jetstream"].get("meta", {}).get("cluster_size", 1))


def _processes(connections: Iterable[dict[str, Any]]) -> Iterator[Process]:
    """Yield the processes that are connected, or whose latest connection was dropped as silent."""
    ours = [each for each in connections if each.get("authorized_user") in _USERS]
    ours = [each for each in ours if not each.get("name", "").startswith(PROBE_PREFIX)]
    # Open connections sort after closed ones, so an open one always counts as a process's latest.
    ours.sort(key=lambda each: (_is_open(each), datetime.fromisoformat(each["start"])))
    latest = {each.get("name"): each for each in ours}
    for connection in ours:
        is_latest = connection is latest[connection.get("name")]
        is_silent = is_latest and connection.get("reason", "").startswith(_SILENCES)
        if _is_open(connection) or is_silent:
            name, _, release = connection.get("name", "unnamed").partition("@")
            yield Process(name, connection["ip"], release or "an unknown release", is_silent)


def _is_open(connection: dict[str, Any]) -> bool:
    return "stop" not in connection  # the time at which it was closed
