"""A real HAProxy that runs deploy/entry.cfg in front of servers on loopback."""

import subprocess
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from functools import cache
from pathlib import Path

import pytest

from ewallet.host.ports import free_loopback_ports
from tests.e2e.cluster import COMMAND_S_MAX, REPOSITORY, TAG, Cluster, missing_for_docker


@contextmanager
def load_balancer(
    folder: Path, proxy_ports: Mapping[str, int], changes: Mapping[str, str] | None = None
) -> Iterator[int]:
    """Start it and yield its port. Only the addresses and `changes` replace any configuration."""
    port, verdicts_port = free_loopback_ports(2)
    text = (REPOSITORY / "deploy" / "entry.cfg").read_text()
    for old, new in {
        "bind :8080": f"bind 127.0.0.1:{port}",
        " 8081\n": f" {verdicts_port}\n",
        ":8081\n": f":{verdicts_port}\n",
        " resolvers docker resolve-prefer ipv4 init-addr none": "",
        **{f"{name}:8080": f"127.0.0.1:{each}" for name, each in proxy_ports.items()},
        **(changes or {}),
    }.items():
        assert old in text
        text = text.replace(old, new)
    path = folder / "entry.cfg"
    path.write_text(text)
    path.chmod(0o644)  # another user reads it
    mount = f"--volume={path}:/etc/haproxy/entry.cfg:ro"
    container = _docker("run", "--detach", "--network=host", mount, _image())
    try:
        yield port
    finally:
        _docker("rm", "--force", container)


@cache
def _image() -> str:
    if lack := missing_for_docker():
        pytest.fail(f"The end-to-end tests run on docker compose, and {lack}.")
    Cluster("ewallet-e2e-entry").build("entry")
    return f"ewallet-entry:{TAG}"


def _docker(*arguments: str) -> str:
    return subprocess.check_output(["docker", *arguments], text=True, timeout=COMMAND_S_MAX).strip()
