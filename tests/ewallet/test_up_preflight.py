"""`ewallet up` refuses to start with a one-line message and exit code 78."""

import asyncio
import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from ewallet.host.data_folder import lock_folder, open_data_folder
from tests.system.commands import environment

pytestmark = [pytest.mark.server, pytest.mark.slow]

EX_CONFIG = 78


@pytest.fixture
def data(tmp_path: Path) -> Path:
    return tmp_path / "data"


def check(data: Path, message: str, **settings: str) -> None:
    """Run `ewallet up` with some settings, and assert that it fails without starting anything."""
    given = {"EWALLET_DATA_DIR": str(data), "EWALLET_HTTP_PORT": "0"} | settings
    ended = subprocess.run(
        [sys.executable, "-m", "ewallet", "up"],
        env=environment(**given),
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert message in ended.stderr
    assert "Traceback" not in ended.stderr
    assert "ready" not in ended.stdout
    assert ended.returncode == EX_CONFIG
    assert not list(data.glob("logs/*"))


def test_up_refuses_to_start_twice_on_one_folder(data: Path) -> None:
    lock = asyncio.run(lock_folder(open_data_folder(data)))
    check(data, f"Another `ewallet up` (process {os.getpid()}) or its nats-server runs on the data")
    os.close(lock)


def test_up_refuses_to_start_on_a_busy_port(data: Path) -> None:
    with socket.socket() as other:
        other.bind(("127.0.0.1", 0))
        other.listen(1)
        port = str(other.getsockname()[1])
        check(data, f"Port {port} on 127.0.0.1 is in use", EWALLET_HTTP_PORT=port)


def test_up_refuses_to_listen_publicly_without_authentication(data: Path) -> None:
    check(data, "is reachable from other machines", EWALLET_HTTP_HOST="0.0.0.0")  # noqa: S104
    assert not data.exists()


def test_up_refuses_to_start_with_a_certificate_but_no_key(data: Path) -> None:
    check(data, "belong together: set both", EWALLET_TLS_CERT="server.pem")
    assert not data.exists()


def test_up_refuses_to_start_without_nats_server(data: Path) -> None:
    check(data, "which is not an executable file", EWALLET_NATS_SERVER=str(data / "none"))
    assert not data.exists()


def test_up_refuses_to_start_with_an_old_nats_server(data: Path, tmp_path: Path) -> None:
    old = tmp_path / "nats-server"
    old.write_text("#!/bin/sh\necho 'nats-server: v2.10.7'\n")
    old.chmod(0o755)
    check(data, "is nats-server 2.10.7, which is too old", EWALLET_NATS_SERVER=str(old))
    assert not data.exists()


def test_up_refuses_to_start_if_the_folder_cannot_be_created(data: Path) -> None:
    data.parent.chmod(0o700)
    data.write_text("a file")
    check(data / "below", "cannot be made")


def test_up_refuses_to_start_with_an_empty_group_or_an_unserved_partition(data: Path) -> None:
    check(data, "--groups must be at most 2, not 3", EWALLET_PARTITIONS="2", EWALLET_GROUPS="3")
    check(data, "unset EWALLET_SERVES. Use --groups", EWALLET_SERVES="0")
    assert not data.exists()


def test_up_refuses_to_start_on_the_files_of_a_newer_nats_server(data: Path) -> None:
    (data / "nats").mkdir(parents=True)
    (data / "nats" / "version").write_text("99.1\n")
    check(data, "version 99.1 has written the data folder")


def test_up_asks_for_a_restart_if_the_disk_fails_during_the_start(data: Path) -> None:
    secret = open_data_folder(data).backup_secret
    secret.write_text("s" * 32)
    program = f"""
from pathlib import Path
from ewallet.cli.main import main
from tests.support.failing_calls import failing
with failing("stat", Path({str(secret)!r})):
    main(["up"])
"""
    ended = subprocess.run(
        [sys.executable, "-c", program],
        env=environment(EWALLET_DATA_DIR=str(data), EWALLET_HTTP_PORT="0"),
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert ended.returncode == os.EX_TEMPFAIL, ended.stderr
    assert "Input/output error" in ended.stderr
    assert secret.read_text() == "s" * 32
