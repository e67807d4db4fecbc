"""A wallet with three replicas: the services of docker-compose.yml, as processes on loopback.

The watchdogs are left out, because each needs a host's ports to itself. So is the load balancer:
the proxies share a port, as they do in an embedded wallet.
"""

import json
import os
import signal
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any, Final, NamedTuple

from bench.rig.processes import READY_POLL_SECONDS, Running, free_port, started
from bench.rig.wallet import role_of
from bench.settings import BenchError
from ewallet.host.ports import free_loopback_ports
from ewallet.nats.binary import find_nats_server
from infra.broker.nats.monitoring import fetch

REPLICAS: Final = 3
_HOST: Final = "127.0.0.1"
_BALANCING_SECONDS: Final = 12
"""Ten seconds after the start, the first writer hands a partition over to the second. That delays
one request by half a second, which would be the p99 of a short load.
"""
_ELECTION_SECONDS_MAX: Final = 60
_NO_PYTHONPATH: Final = {"PYTHONPATH": ""}
"""An inherited path could make another release's program import this checkout's code."""


class _Service(NamedTuple):
    """A process of the wallet."""

    name: str
    command: str
    role: str
    """Whose secrets it gets."""


_SERVICES: Final = (
    _Service("writer-1", "writer", "writer"),
    _Service("writer-2", "writer", "writer"),
    _Service("backup-service", "backup run", "writer"),
    _Service("reader-1", "reader", "reader"),
    _Service("reader-2", "reader", "reader"),
    _Service("proxy-1", "proxy", "proxy"),
    _Service("proxy-2", "proxy", "proxy"),
)


class _Server(NamedTuple):
    """The ports of a nats-server."""

    client_port: int
    monitor_port: int
    route_port: int

    @property
    def monitor_url(self) -> str:
        return f"http://{_HOST}:{self.monitor_port}"


@contextmanager
def cluster(folder: Path, program: Path) -> Iterator[Running]:
    """Run a new cluster with one partition, configured and served by an `ewallet` program.

    Every release gets the nats-server that this checkout's `ewallet up` would run.
    """
    shared = _configure(program, folder / "secrets")
    nats_server = find_nats_server(os.environ.get("EWALLET_NATS_SERVER"))
    servers = [_Server(*free_loopback_ports(3)) for _ in range(REPLICAS)]
    http_port = free_port()
    (folder / "backup").mkdir()
    pids = []
    with ExitStack() as processes:

        def start(name: str, argv: list[str | Path], ready: str, **environment: str) -> None:
            log = folder / f"{name}.log"
            # The data is thrown away, so nothing needs time to stop.
            process = started(
                argv, log=log, ready=ready, environment=environment, stop_signal=signal.SIGKILL
            )
            pids.append(processes.enter_context(process))

        for number, server in enumerate(servers, 1):
            name = f"nats-{number}"
            path = folder / f"{name}.conf"
            path.write_text(json.dumps(_for_server(shared, folder / name, server, servers)))
            start(name, [nats_server, "--config", path], "Server is ready", GOMEMLIMIT="1280MiB")
        _await_leader(servers)
        for service in _SERVICES:
            settings = _settings(service, folder, servers, http_port)
            start(service.name, [program, *service.command.split()], r"(?m)^ready\b", **settings)
        time.sleep(_BALANCING_SECONDS)
        yield Running(
            base_url=f"http://{_HOST}:{http_port}",
            root_pids=tuple(pids),
            label=role_of,
            monitor_url=servers[0].monitor_url,
        )


def _configure(program: Path, secrets: Path) -> dict[str, Any]:
    """Write the cluster's secrets, and return the configuration that its servers share."""
    hosts = ",".join([_HOST] * REPLICAS)
    argv: list[str | Path] = [program, "cluster-config", secrets, "--servers", hosts]
    environment = os.environ | _NO_PYTHONPATH | {"EWALLET_PARTITIONS": "1"}
    ended = subprocess.run(argv, env=environment, capture_output=True, text=True, check=False)
    if ended.returncode:
        raise BenchError(f"`{program} cluster-config` failed:\n{ended.stderr}")
    return dict(json.loads((secrets / "nats" / "nats-server.conf").read_text()))


def _for_server(
    shared: Mapping[str, Any], store: Path, server: _Server, servers: Sequence[_Server]
) -> dict[str, Any]:
    """Return what `cluster-config` wrote, with a name, a store and ports for one server."""
    user = shared["cluster"]["authorization"]
    credentials = f"{user['user']}:{user['password']}"
    routes = [f"nats-route://{credentials}@{_HOST}:{each.route_port}" for each in servers]
    return {
        **shared,
        "server_name": store.name,
        "listen": f"{_HOST}:{server.client_port}",
        "http": f"{_HOST}:{server.monitor_port}",
        "jetstream": shared["jetstream"] | {"store_dir": str(store)},
        "cluster": shared["cluster"] | {"listen": f"{_HOST}:{server.route_port}", "routes": routes},
    }


def _settings(
    service: _Service, folder: Path, servers: Sequence[_Server], http_port: int
) -> dict[str, str]:
    """Return the environment of a service."""
    secrets = folder / "secrets" / service.role
    settings = {
        **_NO_PYTHONPATH,
        "EWALLET_PARTITIONS": "1",
        "EWALLET_NATS_URL": ",".join(f"nats://{_HOST}:{each.client_port}" for each in servers),
        "EWALLET_NATS_PASSWORD_FILE": str(secrets / "nats-password"),
        "EWALLET_DATA_DIR": str(folder / service.name),
        "OPENBLAS_NUM_THREADS": "1",
    }
    if service.role == "proxy":
        return settings | {"EWALLET_HTTP_HOST": _HOST, "EWALLET_HTTP_PORT": str(http_port)}
    return settings | {
        "EWALLET_BACKUP": str(folder / "backup"),
        "EWALLET_BACKUP_SECRET_FILE": str(secrets / "backup-secret"),
        "EWALLET_NATS_MONITOR_URL": ",".join(each.monitor_url for each in servers),
        "EWALLET_REPLICAS": str(REPLICAS),
    }


def _await_leader(servers: Sequence[_Server]) -> None:
    """Wait until NATS can place a stream on all servers. Raise BenchError."""
    deadline = time.monotonic() + _ELECTION_SECONDS_MAX
    while not any(map(_leads_all, servers)):
        if time.monotonic() > deadline:
            raise BenchError(f"the NATS servers formed no cluster in {_ELECTION_SECONDS_MAX} s")
        time.sleep(READY_POLL_SECONDS)


def _leads_all(server: _Server) -> bool:
    """Return whether a server leads the meta group, and all other servers have caught up."""
    others = fetch(f"{server.monitor_url}/jsz").get("meta_cluster", {}).get("replicas", [])
    current = [other for other in others if other["current"] and not other.get("offline")]
    return len(current) == REPLICAS - 1
