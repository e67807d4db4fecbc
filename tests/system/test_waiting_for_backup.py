"""A wallet with a named backup shows only what that has, and a restore knows whether it has all."""

import operator
import os
import re
import shutil
import signal
from pathlib import Path

import pytest

from backup.history.stored_cuts import read_cut
from ewallet_client import UnavailableError, UnknownOutcomeError, WalletClient
from infra.backup.locations import Folder
from infra.backup.timeline import timelines_with_cuts
from rig.polling import until
from tests.support.backup_settings import backup_in
from tests.system.commands import ewallet, run
from tests.system.embedded_stack import Stack
from tests.system.waiting_wallet import client_of, give_ann_100, readiness, spend, start_waiting

pytestmark = [pytest.mark.server, pytest.mark.slow]

SKIP = "--skip-backup-check"
NOT_SENT = r"backup is unavailable\. Nothing was sent"
LOSSLESS = "would lose nothing"
NOT_WAITING = "would be incomplete, because the wallet was not waiting"


@pytest.fixture
def settings(tmp_path):
    return backup_in(tmp_path)


@pytest.fixture
def location(settings):
    return Path(settings["EWALLET_BACKUP"])


@pytest.fixture
def stacks(tmp_path, settings):
    made = []

    def make(name, **more):
        made.append(Stack(tmp_path / name, **settings | more))
        return made[-1]

    yield make
    for stack in made:
        stack.end()


@pytest.fixture
def wallet(stacks):
    return give_ann_100(stacks("wallet").start())


@pytest.fixture
def check(settings):
    return lambda source: ewallet("restore", source, "--check", **settings)


@pytest.fixture
def restore(settings, location, stacks):
    def restore(name, *options):
        new = stacks(name)
        words = "restore", location, "--data-dir", new.data, "--supersede", *options
        return new, ewallet(*words, **settings)

    return restore


def impatient(wallet):
    return WalletClient(wallet.url, timeout_s=3)


def anns_balance(wallet, **options):
    with client_of(wallet) as client:
        return client.account("ann", **options)["balance"]


def await_outage(wallet):
    until(lambda: readiness(wallet), lambda found: "backup_unavailable" in found)


def test_an_outage_stops_payments_but_not_stale_reads_and_ends_by_itself(wallet, location):
    assert "Payments now wait until" in wallet.errors()
    away = location.rename(location.with_name("away"))
    with impatient(wallet) as client:
        with pytest.raises(UnknownOutcomeError):
            client.transfer("ann", "shop", "100.00", "USD", "order")
        await_outage(wallet)
        assert readiness(wallet).startswith("503")
        with pytest.raises(UnknownOutcomeError, match=NOT_SENT):
            client.transfer("bank", "ann", "1.00", "USD", "never-sent")
        with pytest.raises(UnavailableError):
            client.account("ann")
    assert anns_balance(wallet, consistency="stale") == "100.00"
    wallet.kill("reader")
    assert anns_balance(wallet, consistency="stale") == "100.00"

    away.rename(location)
    spend(wallet)
    assert anns_balance(wallet) == "0.00"


def test_an_old_wallet_that_was_paused_acknowledges_nothing_after_a_restore(wallet, restore):
    (service,) = wallet.pids("backup")
    os.kill(service, signal.SIGSTOP)
    wallet.plan_restarts("backup")
    new, output = restore("new")
    os.kill(service, signal.SIGCONT)
    assert "Nothing was lost" in output
    assert "finish-restore" not in output

    until((wallet.data / "logs/backup.log").read_text, lambda text: "has been replaced" in text)
    with impatient(wallet) as client:
        with pytest.raises(UnknownOutcomeError, match=NOT_SENT):
            client.transfer("ann", "shop", "100.00", "USD", "order")
        with pytest.raises(UnavailableError):
            client.account("ann")
    wallet.stop()
    assert "has been replaced" in wallet.refuses_to_start()
    assert "has been replaced" in wallet.refuses_to_start("--no-backup-wait")

    spend(new.start())
    assert "restore_unfinished" not in readiness(new)


def test_a_rehearsal_and_a_check_write_nothing(wallet, location, settings, check, tmp_path):
    wallet.stop()
    before = {path: path.stat().st_mtime_ns for path in location.rglob("*")}
    assert LOSSLESS in check(location)
    rehearsal = "restore", location, "--data-dir", tmp_path / "rehearsal"
    output = ewallet(*rehearsal, **settings | {"EWALLET_BACKUP": ""})
    assert "incomplete, because the old wallet can go on" in output
    assert {path: path.stat().st_mtime_ns for path in location.rglob("*")} == before
    assert "this copy may be outdated" in check(shutil.copytree(location, tmp_path / "copy"))


def test_a_restore_can_be_declared_incomplete_and_the_later_one_wins(wallet, restore):
    wallet.kill_everything()
    first, output = restore("first")
    assert all(each in output for each in ("rolled back", SKIP, "--incomplete"))
    second, output = restore("second", "--incomplete")
    assert "incomplete, because you have added --incomplete" in output
    assert "finish-restore" in output
    assert "another restore" in first.refuses_to_start()
    assert "restore_unfinished" in readiness(second.start())


def test_a_wallet_stops_waiting_only_once_its_backup_says_so(wallet, location, check):
    away = location.rename(location.with_name("away"))
    with impatient(wallet) as client, pytest.raises(UnknownOutcomeError):
        client.transfer("ann", "shop", "100.00", "USD", "order")
    wallet.kill_everything()
    start_waiting(wallet.configure(EWALLET_BACKUP_WAIT="0"))
    assert anns_balance(wallet, consistency="stale") == "100.00"
    away.rename(location)
    wallet.await_ready()
    os.kill(wallet.pids("backup")[0], signal.SIGSTOP)
    with client_of(wallet) as client:
        client.transfer("bank", "ann", "1.00", "USD", "not-waiting")
    wallet.kill_everything()
    assert NOT_WAITING in check(location)

    wallet.configure(EWALLET_BACKUP_WAIT="").start().kill_everything()
    assert LOSSLESS in check(location)


def test_a_restored_wallet_that_does_not_wait_ends_its_predecessors_promise(
    wallet, location, restore, check
):
    wallet.stop()
    new, _ = restore("new")
    # The new wallet may pay before its first cut.
    new.configure(EWALLET_BACKUP_WAIT="0").spawn()
    until((new.data / "backup-promise").exists, operator.not_)
    new.kill_everything()
    assert NOT_WAITING in check(location)


def test_a_moved_backup_pays_only_once_the_old_one_is_marked_as_outdated(
    wallet, location, check, tmp_path
):
    wallet.stop()
    moved = shutil.copytree(location, tmp_path / "moved")
    split = "split", "--partitions", 2, "--data-dir", wallet.data
    assert "Start it once with the new" in run(*split, EWALLET_BACKUP=str(moved)).stderr
    away = location.rename(location.with_name("away"))
    start_waiting(wallet.configure(EWALLET_BACKUP=str(moved)))
    assert "can't be withdrawn" in wallet.errors()
    away.rename(location)
    wallet.await_ready()
    spend(wallet)
    wallet.kill_everything()
    assert LOSSLESS in check(moved)
    assert NOT_WAITING in check(location)


def test_skipping_the_check_still_withdraws_a_promise_that_can_be_reached(
    wallet, location, check, tmp_path
):
    wallet.stop()
    (tmp_path / "empty").mkdir()
    spend(wallet.configure(EWALLET_BACKUP=str(tmp_path / "empty")).start(SKIP))
    assert NOT_WAITING in check(location)


def test_a_replaced_wallet_cannot_go_on_in_another_location(wallet, location, restore, tmp_path):
    wallet.stop()
    copy = shutil.copytree(location, tmp_path / "copy")
    restore("new")
    assert "has been replaced" in wallet.configure(EWALLET_BACKUP=str(copy)).refuses_to_start()


def test_an_empty_location_replaces_a_lost_one_only_on_the_operators_word(
    wallet, location, check, tmp_path
):
    wallet.kill_everything()
    shutil.rmtree(location)
    empty = tmp_path / "empty"
    empty.mkdir()
    start_waiting(wallet.configure(EWALLET_BACKUP=str(empty)))
    assert SKIP in wallet.errors()
    wallet.stop()

    spend(wallet.start(SKIP))
    assert f"until a start without {SKIP}" in wallet.output
    wallet.stop()
    assert NOT_WAITING in check(empty)
    wallet.start().kill_everything()
    assert LOSSLESS in check(empty)


def test_a_copied_data_folder_does_not_pay_elsewhere_unasked(
    wallet, location, stacks, check, tmp_path
):
    wallet.stop()
    (tmp_path / "empty").mkdir()
    copy = stacks("copy", EWALLET_BACKUP=str(tmp_path / "empty"))
    shutil.copytree(wallet.data, copy.data)
    (option,) = re.findall(r"--confirm-move=\S+", copy.refuses_to_start())
    assert LOSSLESS in check(location)
    spend(copy.start(option))
    assert NOT_WAITING in check(location)
    assert "has gone on without it" in wallet.refuses_to_start()


def test_a_separate_wallet_leaves_its_originals_backup_alone(
    wallet, location, stacks, check, tmp_path
):
    wallet.stop()
    (tmp_path / "empty").mkdir()
    copy = stacks("copy", EWALLET_BACKUP=str(tmp_path / "empty"))
    shutil.copytree(wallet.data, copy.data)
    spend(copy.start(SKIP))
    assert LOSSLESS in check(location)


def test_a_split_fences_its_parent_and_waits_too(wallet, location, settings, stacks, check):
    wallet.stop()
    ewallet("split", "--partitions", 4, "--data-dir", wallet.data, **settings)
    spend(wallet.start("--groups", "2"))
    wallet.kill_everything()
    assert LOSSLESS in check(location)
    assert "has been replaced" in stacks("wallet/before-split-1").refuses_to_start()
    parent, _ = timelines_with_cuts(Folder(location))
    assert "another timeline" in ewallet(
        "restore", location, "--check", "--timeline", parent, **settings
    )


def test_a_second_service_for_the_same_location_is_rejected(wallet, settings):
    ended = run("backup", "run", "--data-dir", wallet.data, **settings)
    assert ended.returncode == os.EX_CONFIG
    assert "`ewallet up` runs the backup service" in ended.stderr


def test_keeping_a_rehearsal_fences_the_old_wallet(wallet, location, settings, stacks, check):
    copy = stacks("copy", EWALLET_BACKUP="")
    (service,) = wallet.pids("backup")
    os.kill(service, signal.SIGSTOP)
    wallet.plan_restarts("backup", "writer")
    elsewhere = settings | {"EWALLET_BACKUP": ""}
    ewallet("restore", location, "--data-dir", copy.data, **elsewhere)
    assert "is retired" in ewallet("keep-restore", "--data-dir", copy.data, **elsewhere)
    assert NOT_WAITING in check(location)
    (timeline,) = timelines_with_cuts(Folder(location))
    assert read_cut(Folder(location), timeline, None).closure.is_final


def test_a_split_fences_its_parent_although_the_secret_was_replaced(wallet, location, settings):
    wallet.stop()
    ewallet("split", "--partitions", 2, "--data-dir", wallet.data, **settings)
    Path(settings["EWALLET_BACKUP_SECRET_FILE"]).write_text("new" * 11)
    spend(wallet.start())
    parent, _ = timelines_with_cuts(Folder(location))
    assert read_cut(Folder(location), parent, None).closure.is_final


def test_taking_over_a_copy_is_a_rehearsal_until_the_original_is_retired(
    wallet, location, settings, tmp_path
):
    wallet.stop()
    in_copy = settings | {"EWALLET_BACKUP": str(shutil.copytree(location, tmp_path / "copy"))}
    new = "--data-dir", tmp_path / "new"
    output = ewallet("restore", tmp_path / "copy", "--supersede", *new, **in_copy)
    assert "This copy is a rehearsal" in output

    away = location.rename(location.with_name("away"))
    assert "add --force" in run("keep-restore", *new, **in_copy).stderr
    away.rename(location)
    assert f"{location}, is retired" in ewallet("keep-restore", *new, **in_copy)
    assert "has been replaced" in wallet.refuses_to_start()


def test_a_copy_that_is_restored_into_the_wallets_own_location_is_no_rehearsal(
    wallet, location, settings, stacks, tmp_path
):
    wallet.stop()
    copy = shutil.copytree(location, tmp_path / "copy")
    new = stacks("new")
    output = ewallet("restore", copy, "--supersede", "--data-dir", new.data, **settings)
    assert "this copy may be outdated" in output
    spend(new.start())
    assert "has been replaced" in wallet.refuses_to_start()
