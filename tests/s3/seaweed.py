"""A real S3-compatible server on this machine: SeaweedFS, with authentication."""

import json
import os
import secrets
import signal
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest
from obstore.store import S3Store

from ewallet.host.ports import free_loopback_ports
from infra.storage.s3 import S3Path, client

SECRET: Final = "never-in-a-log"  # noqa: S105  # of a throwaway server
WAIT_S_MAX: Final = 120.0
"""Hang guard."""

BUCKETS: Final = ("one", "two")
_ACTIONS: Final = {"writer": ["Read", "List", "Write"], "reader": ["Read", "List"]}
"""Access key → its permissions."""
_SERVICES: Final = ("master", "volume", "filer", "s3")


class Seaweed:
    """One `weed server`, which keeps its data and its ports across restarts."""

    def __init__(self, folder: Path, host: str) -> None:
        """Only the S3 API listens on `host`."""
        self._host = host
        self._folder = folder
        names = [f"{service}.port{kind}" for service in _SERVICES for kind in ("", ".grpc")]
        self._ports = dict(zip(names, free_loopback_ports(len(names)), strict=True))
        self.variables = {
            "AWS_ENDPOINT_URL": f"http://{host}:{self._ports['s3.port']}",
            "AWS_ACCESS_KEY_ID": "writer",
            "AWS_SECRET_ACCESS_KEY": SECRET,
        }

    def start(self, secret: str = SECRET) -> None:
        """Start the server, and return when all its buckets store objects.

        Another `secret` revokes the keys of all clients. Then this doesn't wait.
        """
        identities = [
            {"name": key, "credentials": [{"accessKey": key, "secretKey": secret}], "actions": may}
            for key, may in _ACTIONS.items()
        ]
        (self._folder / "s3.json").write_text(json.dumps({"identities": identities}))
        options = self._ports | {
            "dir": ".",
            "ip": "127.0.0.1",
            "ip.bind": "127.0.0.1",
            "master.peers": "none",
            "master.telemetry": "false",
            "master.volumeSizeLimitMB": 256,
            "volume.max": 100,
            "filer.localSocket": "filer.sock",
            "s3": "true",
            "s3.ip.bind": self._host,
            "s3.config": "s3.json",
            "s3.localSocket": "s3.sock",
            "s3.port.iceberg": 0,
        }
        command = ["weed", "server", *(f"-{name}={value}" for name, value in options.items())]
        environment = os.environ | {"AWS_SECRET_ACCESS_KEY": secret}  # it accepts that key too
        with (self._folder / "log").open("ab") as log:
            self._process = subprocess.Popen(
                command, cwd=self._folder, env=environment, stdout=log, stderr=log
            )
        if secret == SECRET:
            wait_until(self._is_ready, (self._folder / "log").read_text)

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()
        for port in self._ports.values():  # no option moves these sockets
            for socket in Path("/tmp").glob(f"seaweedfs-*-{port}.sock"):  # noqa: S108
                socket.unlink()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Accept connections, but respond to nothing."""
        self._process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    def _is_ready(self) -> bool:
        assert self._process.poll() is None, (self._folder / "log").read_text()
        with suppress(OSError):
            for bucket in BUCKETS:
                filer = f"http://127.0.0.1:{self._ports['filer.port']}"
                try:
                    urlopen(f"{filer}/buckets/{bucket}/", b"", WAIT_S_MAX).close()  # noqa: S310
                except HTTPError as response:  # the bucket exists after a restart
                    response.close()
                new_prefix(bucket).write_bytes(b"ready", replace=True)
            return True
        return False


@contextmanager
def running_seaweed(folder: Path, host: str = "127.0.0.1") -> Iterator[Seaweed]:
    """Run a server, and name it in the AWS_* variables."""
    server = Seaweed(folder, host)
    with pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            patch.delenv(name)  # never use a developer's own account
        for name, value in server.variables.items():
            patch.setenv(name, value)
        client.cache_clear()  # a client keeps the address of an earlier server
        try:
            server.start()
            yield server
        finally:
            server.kill()


def new_prefix(bucket: str = BUCKETS[0]) -> S3Path:
    """Return an address that no other test uses."""
    return S3Path(bucket, f"tests/{secrets.token_hex(4)}")


def delete(path: S3Path) -> None:
    """Delete an object, which the wallet itself never does."""
    S3Store(path.bucket, client_options={"allow_http": True}).delete(path.key)


def wait_until(is_done: Callable[[], object], last_seen: Callable[[], str]) -> None:
    deadline_s = time.monotonic() + WAIT_S_MAX
    while not is_done():
        if time.monotonic() > deadline_s:
            raise TimeoutError(last_seen()[-3_000:])
        time.sleep(0.1)
