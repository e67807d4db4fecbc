"""The compose cluster as three hosts, whose disks and links can fail. Needs root.

Host N runs the services whose names end in N. Firewall rules exist only in the containers' network
namespaces, and only file systems that this module has created are frozen.
"""

import asyncio
import json
import os
import secrets
import subprocess
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final

import nats
import nats.errors

from infra.broker.nats.monitoring import fetch
from tests.e2e.cluster import COMMAND_S_MAX, SERVICES, START_S_MAX, Cluster

HOSTS: Final = (1, 2, 3)
_USER: Final = 10001
_FREEZE: Final = 'fsfreeze -f "$0" || exit; trap "" PIPE; echo; timeout "$1" cat; fsfreeze -u "$0"'
"""Thaws when its input ends, so also if the benchmark is killed, and after $1 seconds at most."""


def services_on(host: int) -> list[str]:
    """Return a host's services, its NATS server first."""
    return [service for service in SERVICES if service.endswith(f"-{host}")]


def _run(*command: str | Path) -> str:
    return subprocess.check_output(command, text=True, timeout=COMMAND_S_MAX).strip()


@dataclass(frozen=True)
class Disk:
    """A file system on a loop device."""

    device: str
    mount: Path

    @contextmanager
    def frozen(self, seconds_max: float) -> Iterator[None]:
        """Block all writes to it."""
        if self.mount.stat().st_dev != Path(self.device).stat().st_rdev:
            raise RuntimeError(f"{self.mount} is not on {self.device}, so it was not frozen")
        with subprocess.Popen(
            ["sh", "-c", _FREEZE, self.mount, str(seconds_max)],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            start_new_session=True,
        ) as freezer:
            assert freezer.stdout is not None
            assert freezer.stdout.readline(), f"{self.mount} could not be frozen"
            yield


@contextmanager
def new_disk() -> Iterator[Disk]:
    """Create a disk in a sparse file, and remove it at the end."""
    with TemporaryDirectory(dir="/var/tmp") as folder, ExitStack() as undo:
        image = Path(folder, "image")
        mount = Path(folder, "mount")
        mount.mkdir()
        _run("truncate", "--size=16G", image)
        _run("mkfs.ext4", "-q", image)
        device = _run("losetup", "--find", "--show", image)
        undo.callback(_run, "losetup", "--detach", device)
        _run("mount", device, mount)
        undo.callback(_run, "umount", mount)
        os.chown(mount, _USER, _USER)
        yield Disk(device, mount)


class Hosts(Cluster):
    """A cluster whose NATS servers keep their streams on `disks`, by host."""

    def __init__(self, disks: dict[int, Disk], partition_count: int) -> None:
        super().__init__(f"ewallet-availability-{secrets.token_hex(4)}")
        self.files = ("docker-compose.yml", "tests/e2e/availability/hosts.yml")
        self.disks = disks
        self.partition_count = partition_count
        self._password = secrets.token_hex(16)

    @property
    def _settings(self) -> dict[str, str]:
        return super()._settings | {
            "OPERATOR_PASSWORD": self._password,
            **{f"DISK_{host}": disk.device for host, disk in self.disks.items()},
        }

    def _inspect(self, services: Iterable[str]) -> list[dict[str, Any]]:
        return list(json.loads(self._docker("inspect", *map(self._name, services))))

    def _addresses(self, services: Iterable[str]) -> list[str]:
        return [
            each["NetworkSettings"]["Networks"][f"{self.project}_core"]["IPAddress"]
            for each in self._inspect(services)
        ]

    def proxy_url(self, host: int) -> str:
        (address,) = self._addresses([f"proxy-{host}"])
        return f"http://{address}:8080"

    @contextmanager
    def dropping(self, host: int, others: Iterable[int], share: float = 1) -> Iterator[None]:
        """Drop a share of the packets between a host and others. Clients still reach them all."""
        near = services_on(host)
        far = [service for other in others for service in services_on(other)]
        drop = ("-m", "statistic", "--mode", "random", "--probability", str(share), "-j", "DROP")
        with ExitStack() as undo:
            # The receiver drops them, because a sender would be told.
            for receivers, senders in ((near, far), (far, near)):
                sources = ",".join(self._addresses(senders))
                for container in self._inspect(receivers):
                    namespace = container["NetworkSettings"]["SandboxKey"]
                    iptables = ("nsenter", f"--net={namespace}", "iptables")
                    _run(*iptables, "-A", "INPUT", "-s", sources, *drop)
                    undo.callback(_run, *iptables, "-F", "INPUT")
            yield

    def limit_cpu(self, service: str, cores: float) -> None:
        self._docker("update", f"--cpus={cores}", self._name(service))

    async def move_leaders(self, host: int) -> None:
        """Make a host's NATS server the leader of every stream, and of the cluster."""
        server = f"nats-{host}"
        (address,) = self._addresses([server])
        body = json.dumps({"placement": {"preferred": server}}).encode()
        async with (
            asyncio.timeout(START_S_MAX),
            await nats.connect(address, user="streams", password=self._password) as streams,
            await nats.connect(address, user="system", password=self._password) as system,
        ):
            while True:
                report = await asyncio.to_thread(fetch, f"http://{address}:8222/jsz?streams=1")
                requests = [
                    (streams, f"$JS.API.STREAM.LEADER.STEPDOWN.{stream['name']}")
                    for account in report["account_details"]
                    for stream in account.get("stream_detail", [])
                    if stream["cluster"].get("leader") != server
                ]
                if report["meta_cluster"].get("leader") != server:
                    requests.append((system, "$JS.API.META.LEADER.STEPDOWN"))
                if not requests:
                    return
                for client, subject in requests:
                    with suppress(nats.errors.Error):
                        await client.request(subject, body)
                await asyncio.sleep(0.5)
