"""`ewallet restore` and `ewallet split` continue journals on real servers."""

import os
import shutil
from pathlib import Path

import pytest

from ewallet.host.data_folder import DataFolder
from ewallet_client import WalletClient
from rig.nats_cluster import clustered
from rig.polling import until
from tests.support.backup_settings import backup_in
from tests.system.commands import COMMAND_S_MAX, ewallet, run
from tests.system.embedded_stack import Stack

pytestmark = [pytest.mark.server, pytest.mark.slow]


@pytest.mark.nightly
def test_a_backup_is_rehearsed_restored_into_a_cluster_and_split_there(
    stack: Stack, tmp_path: Path
) -> None:
    settings = backup_in(tmp_path)
    location = Path(settings["EWALLET_BACKUP"])
    secret = settings | {"EWALLET_BACKUP": ""}
    stack.configure(**settings)
    checkpoint = tmp_path / "checkpoint"
    with WalletClient(stack.start().url, timeout_s=COMMAND_S_MAX) as client:
        client.open_account("bank", "USD", "1000.00")
        client.open_account("ann", "USD")
        paid = client.transfer("bank", "ann", "5.00", "USD", "in-the-snapshot")
        manifests = "recent/snapshots/EVT_c*/writer/manifests/*"
        until(lambda: list(location.glob(manifests)), bool)
        client.transfer("bank", "ann", "2.00", "USD", "in-a-cut")
    checkpoint.write_text(ewallet("checkpoint", "--data-dir", stack.data))
    stack.stop()

    rehearsal = Stack(tmp_path / "rehearsal")
    ewallet("restore", location, "--data-dir", rehearsal.data, **secret)
    occupied = run("restore", location, "--supersede", "--data-dir", stack.data, **settings)
    assert (occupied.returncode, "a wallet already" in occupied.stderr) == (os.EX_CONFIG, True)
    _restore_and_split_a_cluster(location, checkpoint, backup_in(tmp_path / "of the cluster"))
    shutil.rmtree(location)
    try:
        with WalletClient(rehearsal.keep().start().url, timeout_s=COMMAND_S_MAX) as client:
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
    own = env["EWALLET_BACKUP"]
    with clustered(location.with_name("cluster"), 1) as cluster:
        servers = "--nats-url", ",".join(cluster.nats_urls("writer"))
        mismatch = run("restore", location, *servers, **env, EWALLET_PARTITIONS="2")
        assert "The backup has 1 partition, and EWALLET_PARTITIONS is 2" in mismatch.stderr
        ewallet("restore", location, "--replicas", 3, *servers, **env)
        ewallet("split", "--partitions", 2, *servers, **env)
    folder = DataFolder(location.with_name("of two"))
    ewallet("restore", own, "--data-dir", folder.root, **env)
    ewallet("verify", "--checkpoint", checkpoint, "--data-dir", folder.root)
    assert folder.partitions == 2
    assert folder.backup_secret.read_text() == Path(env["EWALLET_BACKUP_SECRET_FILE"]).read_text()
