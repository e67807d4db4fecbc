"""`ewallet up` runs the backup service."""

import os
import re
import shutil
import signal
import stat
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

import psutil
import pytest

from backup.history.stored_cuts import choose_timeline, read_cut
from ewallet.host.data_folder import DataFolder
from ewallet.host.ports import free_loopback_ports
from ewallet_client import WalletClient
from infra.backup.locations import Folder
from rig.polling import until
from tests.monitoring.prometheus import get
from tests.support.backup_settings import backup_in
from tests.support.platforms import children_of, is_alive
from tests.support.restarts import PLANNED_WITHOUT_BACKUP_FOLDER
from tests.support.scraped import Scraped
from tests.system.commands import COMMAND_S_MAX, ewallet, run
from tests.system.embedded_stack import Stack

pytestmark = [pytest.mark.server, pytest.mark.slow]


def test_a_wallet_serves_without_its_backup_folder_and_a_clean_stop_loses_nothing(
    stack: Stack, tmp_path: Path
) -> None:
    folder = DataFolder(stack.data)
    location = tmp_path / "unmounted"
    stack.plan_restarts(PLANNED_WITHOUT_BACKUP_FOLDER)
    (port,) = free_loopback_ports(1)
    stack.configure(EWALLET_BACKUP=str(location), EWALLET_BACKUP_METRICS_PORT=str(port))
    stack.start("--skip-backup-check")
    assert stat.S_IMODE(folder.backup_secret.stat().st_mode) == 0o600
    assert not psutil.Process(stack.pids("proxy")[0]).environ().get("EWALLET_BACKUP_SECRET_FILE")
    secret = str(shutil.copy(folder.backup_secret, tmp_path))
    assert (
        f"NOT BACKED UP The backup can't be stored: There is no folder {location}" in stack.output
    )
    assert "backed up to" not in stack.output
    with WalletClient(stack.url, timeout_s=COMMAND_S_MAX) as client:
        client.open_account("bank", "USD", "1000.00")
        client.open_account("ann", "USD")
    stack.stop()

    location.mkdir()
    stack.start("--no-backup-wait")
    until(folder.log("backup").read_text, lambda log: "published" in log)
    assert children_of(stack.pids("backup")[0]) == [], "a small wallet needs no snapshot process"
    assert "ewallet_backup_lag_seconds" in get(f"http://127.0.0.1:{port}/metrics")
    verified = stack.verify()
    assert (verified.returncode, "are not checked" in verified.stderr) == (0, False)
    with WalletClient(stack.url, timeout_s=COMMAND_S_MAX) as client:
        client.transfer("bank", "ann", "7.25", "USD", "last")
    stack.stop()
    balances = ewallet("replay", "--csv", "--backup", location, EWALLET_BACKUP_SECRET_FILE=secret)
    assert "-7.25" in balances


def test_each_group_gets_a_copier_and_the_last_cut_needs_none(stack: Stack, tmp_path: Path) -> None:
    settings = backup_in(tmp_path)
    location = Folder(Path(settings["EWALLET_BACKUP"]))
    (port,) = free_loopback_ports(1)
    stack.configure(**settings, EWALLET_PARTITIONS="2", EWALLET_GROUPS="2")
    stack.configure(EWALLET_BACKUP_METRICS_PORT=str(port)).start("--no-backup-wait")
    folder = DataFolder(stack.data)
    until(folder.log("copier-0").read_text, lambda text: "0-reader: snapshot at" in text)
    until(folder.log("copier-1").read_text, lambda text: "1-reader: snapshot at" in text)
    assert "snapshot at" not in folder.log("backup").read_text()

    def start_times() -> dict[str, float]:
        with build_opener(ProxyHandler({})).open(f"http://127.0.0.1:{port}/metrics") as response:
            return Scraped(response.read()).by("process", "process_start_time_seconds")

    first = until(start_times, lambda found: len(found) == 3)
    stack.kill("--copier=0")
    second = until(start_times, lambda found: found["copier-0"] > first["copier-0"])
    assert second["backup-service"] == first["backup-service"]
    assert second["copier-1"] == first["copier-1"]

    logged = len(folder.log("backup").read_text())
    stack.kill("--copier=1", signal.SIGSTOP)
    with WalletClient(stack.url, timeout_s=COMMAND_S_MAX) as client:
        client.open_account("bank", "USD", "1000.00")
        client.open_account("ann", "USD")
        client.transfer("bank", "ann", "7.25", "USD", "last")
    named = "Copier 1 (partitions 1) doesn't respond"
    until(folder.log("backup").read_text, lambda text: named in text[logged:])
    stack.kill("--copier=1")
    stack.stop()
    assert "-7.25" in ewallet("replay", "--csv", "--backup", location, **settings)


def test_cuts_continue_while_a_snapshot_process_hangs_and_is_killed(
    stack: Stack, tmp_path: Path
) -> None:
    settings = backup_in(tmp_path)
    location = Folder(Path(settings["EWALLET_BACKUP"]))
    stack.configure(**settings, EWALLET_PARTITIONS="2", EWALLET_BACKUP_PROCESSES="2")
    stack.configure(EWALLET_SNAPSHOT_EVENTS="1").start()
    log = DataFolder(stack.data).log("backup")
    text = until(log.read_text, lambda text: text.count(" published") >= 5)
    victim, survivor = map(int, re.findall(r"Started snapshot process (\d+)", text))

    def await_a_cut_with(account_id: str) -> None:
        with WalletClient(stack.url, timeout_s=COMMAND_S_MAX) as client:
            assert client.open_account(account_id, "USD")["partition"] == 0  # the victim's
        until(
            lambda: read_cut(location, choose_timeline(location, None), None).journals[0].messages,
            lambda messages: any(account_id.encode() in each.data for each in messages),
        )

    os.kill(victim, signal.SIGSTOP)
    for number in range(3):  # by the last cut, the victim has been given a job
        await_a_cut_with(f"ann@during-the-hang-{number}")
    os.kill(victim, signal.SIGKILL)
    await_a_cut_with("ann@after-the-kill")

    os.kill(survivor, signal.SIGSTOP)  # so that it can't notice its closed pipe
    stack.kill("backup")
    until(lambda: not is_alive(survivor), bool)
    ewallet("verify", "--backup", location, **settings)


@pytest.mark.nightly
def test_a_stranger_a_copy_an_empty_wallet_and_a_replaced_one_never_take_the_backup_over(
    stack: Stack, tmp_path: Path
) -> None:
    settings = backup_in(tmp_path)
    location = Path(settings["EWALLET_BACKUP"])
    copy = Stack(tmp_path / "copy", **settings)
    new = Stack(tmp_path / "new", EWALLET_BACKUP=str(location))
    stale = Stack(tmp_path / "stale", **settings)

    stranger = Stack(tmp_path / "stranger")

    def await_cut(wallet: Stack) -> None:
        log = DataFolder(wallet.data).log("backup")
        until(log.read_text, lambda text: "up to date" in text)

    with WalletClient(stack.configure(**settings).start().url, timeout_s=COMMAND_S_MAX) as client:
        client.open_account("bank", "USD", "1000.00")
        client.open_account("ann", "USD")
        client.transfer("bank", "ann", "7.25", "USD", "last")
    await_cut(stack)
    rehearsal = run("restore", location, "--supersede", "--data-dir", new.data, **settings)
    assert "is still running" in rehearsal.stderr, "although it is idle"
    stack.stop()
    try:
        _check_stays_out(stranger, settings)
        shutil.copytree(stack.data, copy.data, ignore=shutil.ignore_patterns("logs"))
        assert "is a copy of another data folder" in copy.refuses_to_start()

        ewallet("restore", location, "--supersede", "--data-dir", stale.data, **settings)
        with WalletClient(stack.start().url, timeout_s=COMMAND_S_MAX) as client:
            client.open_account("later", "USD")
        assert "older history is stored only there" not in stack.output, "NATS has it too"
        stack.stop()  # while the backup service is still starting
        assert "has run since" in stale.refuses_to_start()

        assert "has the backup of a wallet" in new.refuses_to_start()
        ewallet("restore", location, "--supersede", "--data-dir", new.data, **settings)
        with WalletClient(new.start().url, timeout_s=COMMAND_S_MAX) as client:
            assert client.account("ann")["balance"] == "7.25"
        await_cut(new)
        assert "has been replaced" in stack.refuses_to_start()
        status = ewallet("backup", "status", "--data-dir", new.data)
        old, current = re.findall(r"^timeline (\d+): (.*)", status, re.MULTILINE)
        assert (old[1], current[1]) == (f"succeeded by {current[0]}", "current")
        assert f"parent      {old[0]}" in status
    finally:
        stranger.end()
        copy.end()
        stale.end()
        new.end()


def _check_stays_out(stranger: Stack, settings: dict[str, str]) -> None:
    """Start and split an existing wallet in a shell that has another's settings."""
    stranger.start().stop()
    assert "has the backup of another wallet" in stranger.configure(**settings).refuses_to_start()
    split = run("split", "--partitions", 2, "--data-dir", stranger.data, **settings)
    assert "has the backup of another wallet" in split.stderr
    assert not DataFolder(stranger.data).backup_location.exists()
