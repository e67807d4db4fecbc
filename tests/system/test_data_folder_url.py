"""A command with EWALLET_DATA_DIR never reaches another wallet than the one in that folder."""

import asyncio
import os
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from ewallet.cli.main import main
from ewallet.host.data_folder import DataFolder, lock_folder
from ewallet_client import WalletClient
from tests.system.embedded_stack import Stack

pytestmark = [pytest.mark.server, pytest.mark.xdist_group("running wallet"), pytest.mark.slow]


def invoke(line: str, folder: Path, url: str | None = None) -> Result:
    settings = {"EWALLET_DATA_DIR": str(folder), "EWALLET_URL": url}
    return CliRunner().invoke(main, line.split(), env=settings)


def test_a_command_finds_the_port_of_its_data_folder(wallet: Stack) -> None:
    assert invoke("accounts open by-folder --currency USD", wallet.data).exit_code == 0
    with WalletClient(wallet.url) as client:
        assert client.account("by-folder")["balance"] == "0.00"


def test_nothing_is_sent_for_a_missing_or_stopped_wallet(wallet: Stack, tmp_path: Path) -> None:
    folder = DataFolder(tmp_path / "restored")
    assert "Nothing was sent" in invoke("totals", folder.root).output
    folder.root.mkdir()  # as after a restore that failed
    assert "Nothing was sent" in invoke("totals", folder.root).output
    folder.store.mkdir()
    folder.url.write_text(wallet.url)  # another wallet has taken its port
    assert "Nothing was sent" in invoke("totals", folder.root).output
    with os.fdopen(asyncio.run(lock_folder(folder))):  # as during a restore
        assert "Nothing was sent" in invoke("totals", folder.root).output
    assert invoke("totals", folder.root, wallet.url).exit_code == 0


def test_the_data_folder_of_a_clusters_process_is_ignored(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("EWALLET_NATS_URL", "nats://nats-1:4222")
    # The missing file stops the client before it reaches whatever listens on the default port.
    assert "as a PEM file" in invoke("totals --ca-file missing.pem", tmp_path).output
