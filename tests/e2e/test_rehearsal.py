"""A rehearsal restores a running cluster's backup beside it, and can't harm that cluster."""

import re
import secrets
import subprocess
import time
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

import pytest

from ewallet_client import UnknownOutcomeError, WalletClient
from rig.polling import until
from tests.e2e.cluster import Cluster, missing_for_docker
from tests.s3.seaweed import new_prefix
from tests.system.bank import STALL_S_MAX

pytestmark = [pytest.mark.e2e, pytest.mark.server]

OF_REHEARSAL = "--filter=label=com.docker.compose.project=ewallet-rehearsal"


def docker(*words):
    return subprocess.check_output(["docker", *words], text=True)


@pytest.fixture
def real():
    assert not missing_for_docker()
    cluster = Cluster(f"ewallet-e2e-{secrets.token_hex(4)}")
    cluster.partition_count = 1
    cluster.build()
    yield cluster
    try:
        cluster.rehearse("delete")
    finally:
        cluster.down(forget=True)


@pytest.fixture(params=["volume", "folder", "bucket"])
def source(request, real, tmp_path):
    """Give the real cluster a location, and return what the rehearsal calls it."""
    if request.param == "volume":
        yield f"{real.project}_backup"
    elif request.param == "folder":
        folder = tmp_path / "backup"
        as_root = "run", "--rm", "--user=0", f"--volume={folder}:/backup", "--entrypoint=chown"
        docker(*as_root, real.image, "10001", "/backup")
        real.variables["EWALLET_BACKUP_FOLDER"] = str(folder)
        yield str(folder)
        docker(*as_root, real.image, "-R", str(tmp_path.stat().st_uid), "/backup")
    else:
        real.files += ("deploy/backup.yml",)
        real.variables |= request.getfixturevalue("bucket_access")
        real.variables["EWALLET_BACKUP"] = str(new_prefix())
        yield real.variables["EWALLET_BACKUP"]


def pay(url, transaction_id):
    """Pay Ann 1.00, and return her balance."""
    with WalletClient(url, timeout_s=STALL_S_MAX) as client:
        client.open_account("bank", "USD", overdraft_limit="100.00")
        client.open_account("ann", "USD")
        client.transfer("bank", "ann", "1.00", "USD", transaction_id=transaction_id)
        return client.account("ann")["balance"]


def is_ready(url):
    try:
        with build_opener(ProxyHandler({})).open(f"{url}/readyz", timeout=STALL_S_MAX):
            return True
    except HTTPError as response:
        response.close()
        return False
    except OSError:
        return False


def await_backup(cluster):
    called_s = time.monotonic()
    until(lambda: time.monotonic() - cluster.backup_lag_s(), lambda cut_s: cut_s > called_s)


def test_a_rehearsal_in_the_real_clusters_own_shell_leaves_that_cluster_alone(
    real, source, tmp_path
):
    """That shell names the real project, its files, its port, its images and its backup."""
    real.up()
    kept = real.run_in("writer-1", "printenv", "EWALLET_JOURNAL_KEEP").strip()
    assert kept == ("" if source.startswith("s3://") else "all")
    assert pay(real.url, "first") == "1.00"
    real.await_healthy_backup()
    await_backup(real)
    secret = tmp_path / "backup-secret"
    secret.write_text(real.backup_secret())
    containers = real.containers()
    image = docker("images", "--quiet", real.image)

    (url,) = re.findall(r"is starting at (\S+)\.", real.rehearse("start", source, str(secret)))
    until(lambda: is_ready(url), bool)
    with WalletClient(url, timeout_s=STALL_S_MAX) as client:
        with pytest.raises(UnknownOutcomeError, match="restore_not_kept"):
            client.transfer("bank", "ann", "1.00", "USD", transaction_id="rehearsed")
        assert client.account("ann")["balance"] == "1.00"
    real.rehearse("ewallet", "verify")
    services = docker("inspect", *docker("ps", "--quiet", OF_REHEARSAL).split())
    assert source not in services
    assert "AWS_" not in services

    real.rehearse("delete")
    for listing in (["ps", "--all"], ["volume", "ls"], ["network", "ls"]):
        assert not docker(*listing, "--quiet", OF_REHEARSAL)
    assert real.containers() == containers
    assert docker("images", "--quiet", real.image) == image
    assert pay(real.url, "second") == "2.00"
    await_backup(real)
    assert "current" in real.run_in("backup", "ewallet", "backup", "status")
