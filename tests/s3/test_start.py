"""`ewallet up` exits for a store that can't hold a backup, but never for an outage."""

import os

import pytest

from contracts.versions import OLDEST_COMPATIBLE, RELEASE
from rig.polling import until
from tests.s3.relay import ACCEPTED, error, relay
from tests.s3.seaweed import new_prefix
from tests.system.embedded_stack import Stack
from tests.system.waiting_wallet import (
    cluster_version,
    give_ann_100,
    previous_release,
    run_previous,
    spend,
    start_waiting,
)

pytestmark = pytest.mark.external

SKIP = "--skip-backup-check"


@pytest.fixture
def prefix():
    return new_prefix()


@pytest.fixture
def wallet(prefix, tmp_path):
    stack = Stack(tmp_path / "wallet", EWALLET_BACKUP=str(prefix))
    yield stack
    stack.end()


@pytest.fixture
def previous(tmp_path):
    return previous_release(tmp_path / "previous")


@pytest.mark.parametrize("reply", [ACCEPTED, error(501, "NotImplemented")], ids=["ignored", "501"])
def test_a_store_without_conditional_writes_stops_the_start_before_an_upgrade_is_finalized(
    s3, wallet, previous, tmp_path, reply
):
    wallet.plan_restarts("backup exited with code 78")  # in the previous release
    with relay(s3, lambda request: reply if request == "put" else None) as endpoint:
        give_ann_100(run_previous(wallet.configure(AWS_ENDPOINT_URL=endpoint), previous)).stop()
        assert "If-None-Match" in wallet.refuses_to_start()
        assert "If-None-Match" in wallet.refuses_to_start(SKIP)
        assert cluster_version(run_previous(wallet, previous)) == str(OLDEST_COMPATIBLE)
        wallet.stop()

        new = Stack(tmp_path / "new", EWALLET_BACKUP=str(new_prefix()), AWS_ENDPOINT_URL=endpoint)
        assert "If-None-Match" in new.refuses_to_start()
        assert not new.data.joinpath("history").exists()

    (tmp_path / "folder").mkdir()
    spend(wallet.configure(EWALLET_BACKUP=str(tmp_path / "folder")).start())
    wallet.await_output("backed up to")


def test_failing_uploads_postpone_the_finalization_and_with_it_all_that_is_new(
    s3, wallet, prefix, previous
):
    give_ann_100(run_previous(wallet, previous)).stop()
    before = prefix.names()
    faults = {"put": error(503, "SlowDown")}
    with relay(s3, faults.get) as endpoint:
        start_waiting(wallet.configure(AWS_ENDPOINT_URL=endpoint))
        assert cluster_version(wallet) == str(OLDEST_COMPATIBLE)
        assert prefix.names() == before
        faults.clear()
        wallet.await_ready()
        spend(wallet)
        wallet.stop()


def test_without_waiting_failing_uploads_postpone_no_payment(s3, wallet, previous):
    give_ann_100(run_previous(wallet, previous)).stop()
    wallet.configure(EWALLET_BACKUP_WAIT="0")
    faults = {"put": error(503, "SlowDown")}
    with relay(s3, faults.get) as endpoint:
        spend(wallet.configure(AWS_ENDPOINT_URL=endpoint).start())
        assert cluster_version(wallet) == str(OLDEST_COMPATIBLE)
        faults.clear()
        until(lambda: cluster_version(wallet), lambda found: found == str(RELEASE))
        wallet.stop()


def test_a_store_that_shows_its_fault_only_after_an_outage_is_never_paid_with(s3, wallet):
    faults = {"put": error(503, "SlowDown")}
    with relay(s3, faults.get) as endpoint:
        wallet.configure(AWS_ENDPOINT_URL=endpoint).spawn()
        until(wallet.errors, lambda log: "Payments wait" in log)
        faults["put"] = ACCEPTED
        assert wallet.exit_code() == os.EX_CONFIG
    assert "If-None-Match" in wallet.errors()
    assert not wallet.data.joinpath("history").exists()


def test_payments_wait_for_a_read_only_key_and_for_an_emptied_bucket(wallet, prefix, set_aws):
    give_ann_100(wallet.start()).stop()
    start_waiting(wallet.configure(AWS_ACCESS_KEY_ID="reader"))
    assert "s3:PutObject" in wallet.errors()
    wallet.stop()

    set_aws(AWS_ACCESS_KEY_ID="admin")
    for name in prefix.names():
        (prefix / name).delete()
    start_waiting(wallet.configure(AWS_ACCESS_KEY_ID="writer"))
    assert "no backup is there now" in wallet.errors()
    wallet.stop()
    spend(wallet.start(SKIP))
    wallet.stop()
    wallet.start().await_output("backed up to")
