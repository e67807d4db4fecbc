"""`ewallet restore` and `ewallet split` continue journals on real servers."""

import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from ewallet.host.data_folder import DataFolder
from ewallet_client import WalletClient
from tests.nats_cluster import clustered
from tests.system.commands import COMMAND_S_MAX, environment, ewallet, run
from tests.system.embedded_stack import Stack

pytestmark = [pytest.mark.server, pytest.mark.slow]


@contextmanager
def follower(stack: Stack, location: Path, secret: dict[str, str]) -> Iterator[None]:
    """Publish snapshots before the block, and store a last cut after it."""
    command = [sys.executable, "-m", "ewallet", "backup", "run", str(location)]
    settings = environment(EWALLET_DATA_DIR=str(stack.data), **secret)
    with subprocess.Popen(command, env=settings) as process:
        try:
            while not any(location.glob("recent/snapshots/EVT_c*/writer/manifests/*")):
                assert process.poll() is None
                time.sleep(0.05)
            yield
        finally:
            process.terminate()
    assert process.returncode == 0


def test_a_continuous_backup_is_rehearsed_restored_into_a_cluster_and_split_there(
    stack: Stack, tmp_path: Path, disks: tuple[Path, Path]
) -> None:
    location = tmp_path / "backup"
    location.mkdir()
    (tmp_path / "secret").write_text("s" * 32)
    secret = {"EWALLET_BACKUP_SECRET_FILE": str(tmp_path / "secret")}
    checkpoint = tmp_path / "checkpoint"
    with WalletClient(stack.start().url, timeout_s=COMMAND_S_MAX) as client:
        client.open_account("bank", "USD", "1000.00")
        client.open_account("ann", "USD")
        paid = client.transfer("bank", "ann", "5.00", "USD", "in-the-snapshot")
        with follower(stack, location, secret):
            client.transfer("bank", "ann", "2.00", "USD", "in-a-cut")
            checkpoint.write_text(ewallet("checkpoint", "--data-dir", stack.data))

    rehearsal = Stack(tmp_path / "rehearsal")
    ewallet("restore", location, "--data-dir", rehearsal.data, **secret)
    stack.stop()
    occupied = run("restore", location, "--data-dir", stack.data, **secret)
    assert (occupied.returncode, "a wallet already" in occupied.stderr) == (os.EX_CONFIG, True)
    assert not DataFolder(stack.data).archive.exists()
    _restore_and_split_a_cluster(
        location, checkpoint, secret | {"EWALLET_ARCHIVE": ",".join(map(str, disks))}
    )
    shutil.rmtree(location)
    try:
        with WalletClient(rehearsal.start().url, timeout_s=COMMAND_S_MAX) as client:
            again = client.transfer("bank", "ann", "5.00", "USD", "in-the-snapshot")
            assert again["sequence"] == paid["sequence"]
            client.transfer("bank", "ann", "1.00", "USD", "new")
            assert client.account("ann")["balance"] == "8.00"
        log = DataFolder(rehearsal.data).log("writer").read_text()
        assert "Partition 0: snapshot at sequence" in log
        ewallet("verify", "--checkpoint", checkpoint, "--data-dir", rehearsal.data)
    finally:
        rehearsal.end()


def _restore_and_split_a_cluster(location: Path, checkpoint: Path, env: dict[str, str]) -> None:
    file = location.with_name("split")
    with clustered(location.with_name("cluster"), 1) as cluster:
        servers = "--nats-url", ",".join(cluster.nats_urls("writer"))
        ewallet("restore", location, "--replicas", 3, *servers, **env)
        split = run("split", "--partitions", 2, "--output", file, *servers, **env)
        assert (split.returncode, "never delete the old" in split.stderr) == (0, True), split.stderr
    folder = DataFolder(location.with_name("of two"))
    assert "Set EWALLET_ARCHIVE" in run("restore", file, "--data-dir", folder.root).stderr
    ewallet("restore", file, "--data-dir", folder.root, **env)
    ewallet("verify", "--checkpoint", checkpoint, "--data-dir", folder.root, **env)
    assert folder.partitions == 2
