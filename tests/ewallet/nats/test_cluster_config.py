"""The configuration of a NATS cluster equals the embedded one, with routes."""

import json
import stat
import subprocess
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from ewallet.cli.operator.cluster_config import cluster_config
from ewallet.nats.binary import find_nats_server
from ewallet.nats.configuration import NatsSettings, render
from ewallet.nats.permissions import Role, permissions_of_roles

SERVERS = ["nats-1", "nats-2", "nats-3"]
PARTITIONS = 2


def write(directory: Path, *arguments: str) -> Result:
    command = [str(directory), "--servers", ",".join(SERVERS), f"--partitions={PARTITIONS}"]
    return CliRunner().invoke(cluster_config, [*command, *arguments])


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    """A folder with the files of a cluster."""
    assert write(tmp_path).exit_code == 0
    return tmp_path


def configuration(directory: Path) -> dict[str, Any]:
    document: dict[str, Any] = json.loads((directory / "nats" / "nats-server.conf").read_text())
    return document


def test_a_cluster_has_the_embedded_servers_permissions_and_durability(directory: Path) -> None:
    cluster = configuration(directory)
    passwords = {role: (directory / role.value / "nats-password").read_text() for role in Role}
    embedded = NatsSettings(
        server_name="x", port=1, monitor_port=2, store=Path("/data"), passwords=passwords
    )
    alone = json.loads(render(embedded, permissions_of_roles(PARTITIONS)))
    del alone["jetstream"]["max_file_store"]  # only an embedded server may use its whole disk
    own = {"server_name", "listen", "http"}
    assert {name: alone[name] for name in set(alone) - own} == {
        name: cluster[name] for name in set(cluster) - own - {"cluster", "lame_duck_grace_period"}
    }


def test_servers_have_a_password_for_routes_and_send_clients_no_addresses(
    directory: Path,
) -> None:
    cluster = configuration(directory)["cluster"]
    password = (directory / "nats" / "route-password").read_text()
    assert cluster["authorization"] == {"user": "route", "password": password}
    assert cluster["routes"] == [
        f"nats-route://route:{password}@{server}:6222" for server in SERVERS
    ]
    assert cluster["no_advertise"] is True
    assert (cluster["ping_interval"], cluster["ping_max"]) == ("1s", 2), "dead routes end soon"


def test_passwords_are_distinct_stable_and_private(directory: Path) -> None:
    files = [path for path in directory.rglob("*") if path.is_file()]
    assert all(stat.S_IMODE(path.stat().st_mode) == 0o600 for path in files)
    passwords = {path: path.read_text() for path in files if path.name.endswith("password")}
    assert len(set(passwords.values())) == 4
    assert write(directory).exit_code == 0
    assert {path: path.read_text() for path in passwords} == passwords


def test_an_existing_cluster_gets_one_stable_backup_secret_for_writers_and_readers(
    directory: Path,
) -> None:
    def secrets() -> dict[str, str]:
        assert "Keep a copy" in write(directory).stderr
        return {path.parent.name: path.read_text() for path in directory.glob("*/backup-secret")}

    generated = secrets()["writer"]
    assert secrets() == {"writer": generated, "reader": generated}
    (directory / "writer" / "backup-secret").write_text("of the old wallet\n")
    assert secrets() == {"writer": "of the old wallet", "reader": "of the old wallet"}


def test_your_own_passwords_may_end_with_a_newline_and_contain_punctuation(directory: Path) -> None:
    (directory / "writer" / "nats-password").write_text("from echo\n")
    (directory / "nats" / "route-password").write_text("a/b+c@d=\n")
    assert write(directory).exit_code == 0
    written = configuration(directory)
    assert written["accounts"]["WALLET"]["users"][0]["password"] == "from echo"  # noqa: S105
    assert written["cluster"]["routes"][0] == "nats-route://route:a%2Fb%2Bc%40d%3D@nats-1:6222"


@pytest.mark.server
def test_nats_server_accepts_the_configuration(directory: Path) -> None:
    conf = directory / "nats" / "nats-1.conf"
    command = [str(find_nats_server(None)), "--config", str(conf), "-t"]
    subprocess.run(command, check=True, timeout=60)


def test_a_certificate_needs_its_key(tmp_path: Path) -> None:
    result = write(tmp_path, "--tls-cert", "/certificates/server.pem")
    assert result.exit_code == 2
    assert "both --tls-cert and --tls-key" in result.output
    assert not list(tmp_path.iterdir())


def test_a_folder_that_cannot_be_written_is_named(tmp_path: Path) -> None:
    (tmp_path / "nats").write_text("in the way")
    result = write(tmp_path)
    assert result.exit_code == 1
    assert "can't be written as it is" in result.output


def test_servers_may_be_ipv6_addresses(tmp_path: Path) -> None:
    assert write(tmp_path, "--servers=fd00::1,[fd00::2],c").exit_code == 0
    addresses = [each.partition("@")[2] for each in configuration(tmp_path)["cluster"]["routes"]]
    assert addresses == ["[fd00::1]:6222", "[fd00::2]:6222", "c:6222"]
