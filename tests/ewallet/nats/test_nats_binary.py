"""Which nats-server is found, and which versions are rejected."""

import sys
from pathlib import Path

import pytest

from ewallet.nats.binary import check_version, find_nats_server
from infra.runtime.process import FatalError


def program(folder: Path, output: str) -> Path:
    """Return a function that writes a program called nats-server, which prints one line."""
    folder.mkdir(parents=True)
    path = folder / "nats-server"
    path.write_text(f"#!/bin/sh\necho '{output}'\n")
    path.chmod(0o755)
    return path


def test_named_server_wins_then_the_installed_one_then_the_path(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    named = program(tmp_path / "named", "nats-server: v2.13.0")
    on_path = program(tmp_path / "path", "nats-server: v2.14.0")
    monkeypatch.setenv("PATH", str(on_path.parent))
    assert find_nats_server(str(named)) == named
    assert find_nats_server(None) == Path(sys.executable).parent / "nats-server"
    monkeypatch.setattr(sys, "executable", str(tmp_path / "python"))
    assert find_nats_server(None) == on_path


def test_a_missing_named_server_is_rejected(tmp_path: Path) -> None:
    """No other one is used instead."""
    with pytest.raises(FatalError, match=r"EWALLET_NATS_SERVER names .*install nats-server"):
        find_nats_server(str(tmp_path / "nats-server"))


@pytest.mark.server
@pytest.mark.parametrize("version", ["2.12.0", "2.15.1", "3.0.0"])
def test_version_that_is_new_enough_is_accepted(tmp_path: Path, version: str) -> None:
    binary = program(tmp_path / "bin", f"nats-server: v{version}")
    assert check_version(binary) == version


@pytest.mark.server
@pytest.mark.parametrize("version", ["2.11.9", "1.99.0"])
def test_version_that_is_too_old_is_rejected(tmp_path: Path, version: str) -> None:
    binary = program(tmp_path / "bin", f"nats-server: v{version}")
    with pytest.raises(FatalError, match=rf"{version}, which is too old: install .* 2\.12"):
        check_version(binary)


@pytest.mark.server
def test_another_program_is_rejected(tmp_path: Path) -> None:
    binary = program(tmp_path / "bin", "hello")
    with pytest.raises(FatalError, match="does not report a nats-server version"):
        check_version(binary)
