"""`ewallet up` runs the backup service with one setting."""

import shutil
import stat
from pathlib import Path

import psutil
import pytest

from ewallet.host.data_folder import DataFolder
from ewallet.host.ports import free_loopback_ports
from ewallet_client import WalletClient
from tests.monitoring.prometheus import get
from tests.polling import until
from tests.system.commands import COMMAND_S_MAX, ewallet
from tests.system.embedded_stack import Stack

pytestmark = [pytest.mark.server, pytest.mark.slow]


def test_a_wallet_serves_without_its_backup_folder_and_a_clean_stop_loses_nothing(
    stack: Stack, tmp_path: Path
) -> None:
    folder = DataFolder(stack.data)
    location = tmp_path / "unmounted"
    (port,) = free_loopback_ports(1)
    stack.configure(EWALLET_BACKUP=str(location), EWALLET_BACKUP_METRICS_PORT=str(port)).start()
    assert f"Keep a copy of {folder.backup_secret}" in stack.errors()
    assert stat.S_IMODE(folder.backup_secret.stat().st_mode) == 0o600
    assert not psutil.Process(stack.pids("proxy")[0]).environ().get("EWALLET_BACKUP_SECRET_FILE")
    secret = str(shutil.copy(folder.backup_secret, tmp_path))
    until(stack.errors, lambda text: f"There is no folder {location}" in text)
    with WalletClient(stack.url, timeout_s=COMMAND_S_MAX) as client:
        client.open_account("bank", "USD", "1000.00")
        client.open_account("ann", "USD")
    stack.stop()

    location.mkdir()
    stack.start()
    until(folder.log("backup").read_text, lambda log: "published" in log)
    assert "ewallet_backup_lag_seconds" in get(f"http://127.0.0.1:{port}/metrics")
    verified = stack.verify()
    assert (verified.returncode, "are not checked" in verified.stderr) == (0, False)
    with WalletClient(stack.url, timeout_s=COMMAND_S_MAX) as client:
        client.transfer("bank", "ann", "7.25", "USD", "last")
    stack.stop()
    balances = ewallet("replay", "--csv", "--backup", location, EWALLET_BACKUP_SECRET_FILE=secret)
    assert "-7.25" in balances
