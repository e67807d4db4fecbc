"""A wallet that knows that its named backup is useless doesn't pay, and says what to do."""

import os
import re
import shutil
import socket
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from contracts.versions import OLDEST_COMPATIBLE, RELEASE
from ewallet.host.data_folder import DataFolder
from ewallet_client import UnavailableError, UnknownOutcomeError, WalletClient
from infra.backup.locations import Folder
from infra.backup.timeline import timelines_with_cuts
from rig.polling import until
from tests.support.backup_settings import backup_in
from tests.support.restarts import PLANNED_WITHOUT_BACKUP_FOLDER
from tests.system.commands import ewallet, run
from tests.system.embedded_stack import Stack
from tests.system.waiting_wallet import (
    client_of,
    cluster_version,
    give_ann_100,
    previous_release,
    readiness,
    run_previous,
    spend,
    start_waiting,
)

pytestmark = [pytest.mark.server, pytest.mark.slow]

SKIP = "--skip-backup-check"


@pytest.fixture
def settings(tmp_path):
    return backup_in(tmp_path)


@pytest.fixture
def location(settings):
    return Path(settings["EWALLET_BACKUP"])


@pytest.fixture
def stacks(tmp_path, settings):
    made = []

    def make(name, copy_of=None):
        made.append(Stack(tmp_path / name, **settings))
        if copy_of:
            shutil.copytree(copy_of.data, made[-1].data)
        return made[-1]

    yield make
    for stack in made:
        stack.end()


@pytest.fixture
def old_wallet(stacks, tmp_path):
    """A stopped wallet of the previous release, in which Ann has 100."""
    wallet = run_previous(stacks("wallet"), previous_release(tmp_path / "previous"))
    assert cluster_version(give_ann_100(wallet)) == str(OLDEST_COMPATIBLE)
    wallet.stop()
    return wallet


def empty(location):
    """Leave what a container sees of a disk that isn't mounted, and return the disk."""
    disk = location.rename(location.with_name("disk"))
    location.mkdir()
    return disk


def backed_up(wallet, location):
    """Run a new wallet until it has stored a cut, and stop it."""
    wallet.start()
    until(lambda: timelines_with_cuts(Folder(location)), bool)
    wallet.stop()
    return wallet


def test_a_moved_data_folder_starts_once_the_move_is_confirmed(old_wallet, stacks):
    moved = stacks("moved", copy_of=old_wallet)
    refusal = moved.refuses_to_start(SKIP)
    (code,) = re.findall(r"--confirm-move=(\S+)", refusal)
    assert f"EWALLET_CONFIRM_MOVE={code}" in refusal
    assert code in moved.refuses_to_start("--confirm-move=yes")

    spend(moved.configure(EWALLET_CONFIRM_MOVE=code).start())
    moved.await_output("backed up to")
    moved.stop()
    moved.start().stop()  # with the setting left in place
    assert "has gone on without it" in old_wallet.refuses_to_start()
    clone = stacks("clone", copy_of=moved).configure(EWALLET_CONFIRM_MOVE=code)
    assert "is a copy of another data folder" in clone.refuses_to_start()


def test_a_snapshot_with_an_empty_backup_folder_serves_only_stale_reads(
    old_wallet, stacks, location
):
    snapshot = stacks("snapshot", copy_of=old_wallet)
    DataFolder(snapshot.data).backup_owner.write_text(str(snapshot.data.stat().st_ino))
    spend(old_wallet.start())
    old_wallet.stop()

    disk = empty(location)
    start_waiting(snapshot)
    assert SKIP in snapshot.errors()
    with client_of(snapshot) as client:
        assert client.account("ann", consistency="stale")["balance"] == "100.00"
    assert cluster_version(snapshot) == str(OLDEST_COMPATIBLE)
    with WalletClient(snapshot.url, timeout_s=2) as client:
        with pytest.raises(UnavailableError):
            client.account("ann")
        with pytest.raises(UnknownOutcomeError):
            client.transfer("ann", "shop", "100.00", "USD", "again")
    assert not list(location.iterdir())

    disk.replace(location)
    assert snapshot.exit_code() == os.EX_CONFIG
    assert "has gone on without it" in snapshot.errors()
    assert "again" not in str(snapshot.events())


def test_no_command_starts_a_new_backup_for_a_wallet_that_waits_for_its_own(
    stacks, settings, location
):
    wallet = backed_up(stacks("wallet"), location)
    empty(location)
    start_waiting(wallet)
    ended = run("backup", "base", "--data-dir", wallet.data, **settings)
    assert ended.returncode == os.EX_CONFIG
    assert "no backup is there now" in ended.stderr
    assert not list(location.iterdir())


def test_a_split_does_not_start_a_new_backup_in_an_emptied_location(stacks, settings, location):
    wallet = backed_up(stacks("wallet"), location)
    disk = empty(location)
    split = ("split", "--partitions", 2, "--data-dir", wallet.data)
    ended = run(*split, **settings)
    assert ended.returncode == os.EX_CONFIG
    assert "no backup is there now" in ended.stderr
    assert not list(location.iterdir())
    disk.replace(location)
    ewallet(*split, **settings)


def test_a_split_wallet_waits_once_its_split_is_rolled_back(stacks, settings, location):
    wallet = backed_up(stacks("wallet"), location)
    ewallet("split", "--partitions", 2, "--data-dir", wallet.data, **settings)
    wallet.start()
    _, new = until(lambda: timelines_with_cuts(Folder(location)), lambda found: len(found) == 2)
    wallet.stop()
    shutil.rmtree(location / "recent" / new)  # the runbook's way to let the old wallet run again
    wallet.spawn()
    until(lambda: wallet.pids("writer") or "no backup is there now" in wallet.errors(), bool)
    assert not wallet.pids("writer")


def test_a_wallet_resumes_and_finalizes_when_its_backup_is_back(old_wallet, location):
    disk = empty(location)
    start_waiting(old_wallet)
    disk.replace(location)
    old_wallet.await_ready()
    spend(old_wallet)
    with client_of(old_wallet) as client:
        assert client.account("ann")["balance"] == "0.00"
    until(lambda: cluster_version(old_wallet), lambda found: found == str(RELEASE))


def test_an_outage_postpones_the_finalization_of_a_wallet_that_skips_the_check(
    old_wallet, location
):
    disk = location.rename(location.with_name("disk"))
    spend(old_wallet.plan_restarts(PLANNED_WITHOUT_BACKUP_FOLDER).start(SKIP))
    assert cluster_version(old_wallet) == str(OLDEST_COMPATIBLE)
    disk.rename(location)
    until(lambda: cluster_version(old_wallet), lambda found: found == str(RELEASE))


def test_after_a_real_loss_the_skipped_check_lets_a_wallet_pay_and_store_a_base(
    stacks, settings, location
):
    wallet = give_ann_100(stacks("wallet").start())
    wallet.stop()
    # After a split, the location has the only copy of the old events.
    ewallet("split", "--partitions", 2, "--data-dir", wallet.data, **settings)
    wallet.start().stop()
    empty(location)

    spend(wallet.start(SKIP))
    wallet.stop()
    start_waiting(wallet)  # the location has cuts again, but still can't be restored
    assert "can't be restored" in wallet.errors()
    wallet.stop()

    wallet.start(SKIP)
    ewallet("backup", "base", "--accept-loss", "--data-dir", wallet.data, **settings)
    wallet.stop()
    wallet.start().await_output("backed up to")


def test_a_backup_is_moved_as_the_guide_says(old_wallet, location, tmp_path):
    moved = location.rename(tmp_path / "moved")
    spend(old_wallet.configure(EWALLET_BACKUP=str(moved)).start())
    old_wallet.await_output(f"backed up to {moved}")
    assert cluster_version(old_wallet) == str(RELEASE)


def test_a_new_wallet_waits_for_its_backup_folder(stacks, location):
    location.rmdir()
    wallet = stacks("wallet")
    wallet.spawn()
    until(wallet.errors, lambda log: "Payments wait" in log)
    assert f"There is no folder {location}" in wallet.errors()
    assert not wallet.pids("writer")
    location.mkdir()
    wallet.await_ready()
    wallet.await_output("backed up to")


def test_a_location_with_which_the_wallet_never_paid_is_forgotten(stacks, location):
    location.rmdir()  # as if its name were mistyped
    wallet = stacks("wallet")
    wallet.spawn()
    until(wallet.errors, lambda log: "Payments wait" in log)
    wallet.stop()
    wallet.configure(EWALLET_BACKUP="").start()


def test_a_wallet_does_not_start_with_the_backup_of_another(stacks, settings):
    stacks("owner").start().stop()
    stranger = stacks("stranger").configure(EWALLET_BACKUP="")
    stranger.start().stop()
    refusal = stranger.configure(**settings).refuses_to_start(SKIP)
    assert "has the backup of another wallet" in refusal
    assert not DataFolder(stranger.data).backup_location.exists()


def test_a_wallet_does_not_start_if_its_backup_service_could_not(stacks):
    wallet = stacks("wallet").configure(EWALLET_BACKUP_PROCESSES="0")
    assert "EWALLET_BACKUP_PROCESSES" in wallet.refuses_to_start()
    with socket.create_server(("127.0.0.1", 0)) as taken:
        option = f"--backup-metrics-port={taken.getsockname()[1]}"
        refusal = wallet.configure(EWALLET_BACKUP_PROCESSES="").refuses_to_start(option)
    assert "Choose another port with --backup-metrics-port" in refusal


@pytest.mark.skipif(not Path("/dev/shm").is_dir(), reason="needs a second device")  # noqa: S108
def test_a_named_folder_is_degraded_only_on_the_data_disk(stacks, location):
    wallet = stacks("wallet").configure(EWALLET_AUTH="1").start()
    assert "backup_on_data_disk" in readiness(wallet)
    wallet.stop()

    # The device is that of the disk that is mounted while the wallet waits.
    disk = empty(location)
    with TemporaryDirectory(dir="/dev/shm") as other_device:
        if Path(other_device).stat().st_dev == location.stat().st_dev:
            pytest.skip("needs a second device")
        start_waiting(wallet)
        mounted = shutil.copytree(disk, Path(other_device, "backup"))
        location.rmdir()
        location.symlink_to(mounted)
        wallet.await_ready()
        until(lambda: readiness(wallet), lambda found: '"status":"ready"' in found)
        wallet.stop()

        location.unlink()
        start_waiting(wallet)
        shutil.copytree(mounted, location.with_name("same device")).rename(location)
        wallet.await_ready()  # the start marks the other device's copy as outdated
    until(lambda: readiness(wallet), lambda found: "backup_on_data_disk" in found)
