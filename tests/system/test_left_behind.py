"""A data folder that its backup has left behind doesn't start, and a healthy one always does."""

import asyncio
import os
import random
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from typing import Final

import pytest

from ewallet.host.data_folder import DataFolder
from ewallet_client import AsyncWalletClient, UnknownOutcomeError, WalletClient
from rig.polling import until
from tests.monitoring.prometheus import get
from tests.support.backup_settings import backup_in
from tests.support.restarts import PLANNED_WITHOUT_BACKUP_FOLDER
from tests.system.commands import COMMAND_S_MAX, environment, ewallet, run
from tests.system.embedded_stack import Stack
from tests.system.faults.journal_checks import REFERENCE
from tests.system.waiting_wallet import client_of, give_ann_100, spend, start_waiting

pytestmark = [pytest.mark.server, pytest.mark.slow]

LEFT_BEHIND: Final = "Either side may have payments that the other lacks, so delete neither."
SKIP: Final = "--skip-backup-check"


@pytest.fixture
def settings(tmp_path: Path) -> dict[str, str]:
    return backup_in(tmp_path) | {"EWALLET_JOURNAL_KEEP": "1MB"}


@pytest.fixture
def location(settings: dict[str, str]) -> Path:
    return Path(settings["EWALLET_BACKUP"])


@pytest.fixture
def production(stack: Stack, settings: dict[str, str]) -> Stack:
    """Return a running wallet, in which Ann has 100."""
    return give_ann_100(stack.configure(**settings).start())


@pytest.fixture
def copy(tmp_path: Path, settings: dict[str, str]) -> Iterator[Stack]:
    stack = Stack(tmp_path / "copy", **settings)
    yield stack
    stack.end()


def balance(wallet: Stack) -> str:
    with client_of(wallet) as client:
        return client.account("ann")["balance"]


def clone_disk(source: Stack, target: Stack) -> None:
    """Copy a data folder so that it passes the check of inodes, as a disk's snapshot does."""
    shutil.copytree(source.data, target.data)
    DataFolder(target.data).backup_owner.write_text(str(target.data.stat().st_ino))


def await_another_cut(location: Path) -> None:
    before = set(location.glob("recent/*/cuts/*[0-9]"))
    until(lambda: set(location.glob("recent/*/cuts/*[0-9]")) - before, bool)


@contextmanager
def unmounted(location: Path) -> Iterator[None]:
    away = location.rename(location.with_name("unmounted"))
    yield
    away.rename(location)


def truncate_journal(wallet: Stack) -> None:
    line = {"from_account_id": "bank", "to_account_id": "shop", "amount": "1.00", "currency": "USD"}
    with client_of(wallet) as client:
        for batch in range(36):
            ids = (f"t{batch}-{number}" for number in range(500))
            lines = (line | {"transaction_id": each, "reference": REFERENCE} for each in ids)
            assert {each["status"] for each in client.transfer_batch(lines)} == {"completed"}
    until(DataFolder(wallet.data).log("writer").read_text, lambda log: "is archived up to" in log)


def test_an_earlier_snapshot_of_the_disk_does_not_let_ann_spend_her_money_again(
    production: Stack, copy: Stack, location: Path
) -> None:
    production.stop()
    clone_disk(production, copy)
    spend(production.start())
    production.stop()
    assert LEFT_BEHIND in copy.refuses_to_start()
    with unmounted(location):
        assert LEFT_BEHIND in copy.refuses_to_start()


@pytest.mark.nightly
def test_without_its_backup_no_wallet_pays_until_the_check_has_passed(
    production: Stack, copy: Stack, location: Path
) -> None:
    production.stop()
    clone_disk(production, copy)
    with unmounted(location):
        start_and_see_payments_wait(production)
    production.await_ready()
    spend(production)
    production.stop()

    with unmounted(location):
        start_and_see_payments_wait(copy)
    assert copy.exit_code() == os.EX_CONFIG
    assert LEFT_BEHIND in copy.errors()
    assert "order" not in str(copy.events())


def start_and_see_payments_wait(wallet: Stack) -> None:
    start_waiting(wallet)
    assert "If the backup is unavailable" in wallet.errors()
    with WalletClient(wallet.url, timeout_s=2) as client, pytest.raises(UnknownOutcomeError):
        client.transfer("ann", "shop", "100.00", "USD", "order")


@pytest.mark.nightly
def test_a_check_that_the_operator_skips_stops_an_old_disk_later_and_no_healthy_one(
    production: Stack, copy: Stack, location: Path
) -> None:
    production.plan_restarts(PLANNED_WITHOUT_BACKUP_FOLDER).stop()
    copy.plan_restarts(PLANNED_WITHOUT_BACKUP_FOLDER)
    clone_disk(production, copy)
    with unmounted(location):
        production.start(SKIP).kill("writer")  # a child's restart doesn't wait either
        spend(production)
    until(production.errors, lambda log: "has passed the check" in log)
    await_another_cut(location)
    production.stop()

    with unmounted(location):
        spend(copy.start(SKIP))
    assert copy.exit_code() == os.EX_CONFIG
    assert LEFT_BEHIND in copy.errors()


@pytest.mark.nightly
def test_an_empty_mount_point_gets_no_backup_and_does_not_clear_an_old_disk(
    production: Stack, copy: Stack, location: Path
) -> None:
    production.stop()
    clone_disk(production, copy)
    spend(production.start())
    production.stop()
    assert LEFT_BEHIND in copy.refuses_to_start()

    production.plan_restarts("backup exited with code 78 .* No disk")
    for wallet in production, copy:  # as a start does while a disk is mounted there
        DataFolder(wallet.data).backup_mount_point.write_text(str(location.resolve()))
    with unmounted(location):
        location.mkdir()
        assert LEFT_BEHIND in copy.refuses_to_start()
        assert "NOT BACKED UP The backup can't be stored: No disk" in production.start(SKIP).output
        until(DataFolder(production.data).log("backup").read_text, lambda log: "No disk" in log)
        assert balance(production) == "0.00"
        production.stop()
        assert not list(location.iterdir())


@pytest.mark.nightly
def test_both_ways_on_work_with_truncated_journals(
    production: Stack, copy: Stack, location: Path, settings: dict[str, str], tmp_path: Path
) -> None:
    truncate_journal(production)
    production.stop()
    clone_disk(production, copy)
    spend(production.start())
    production.stop()
    shutil.rmtree(copy.data / "cut-counters")  # as in a snapshot from before the upgrade to 2.4
    assert LEFT_BEHIND in copy.refuses_to_start()

    # Go on from the backup.
    shutil.rmtree(production.data)
    ewallet("restore", location, "--supersede", "--data-dir", production.data, **settings)
    assert balance(production.start()) == "0.00"
    production.stop()
    production.start().await_output("backed up to")
    production.stop()

    # Or keep the folder, whose new backup can be restored.
    empty = backup_in(tmp_path / "empty")
    copy.configure(**empty).start(SKIP).await_output("NOT BACKED UP")
    based = ewallet("backup", "base", "--accept-loss", "--data-dir", copy.data, **empty)
    assert "history now begins at" in based
    copy.kill_everything()
    copy.start().await_output("backed up to")
    copy.stop()
    shutil.rmtree(copy.data)
    ewallet("restore", empty["EWALLET_BACKUP"], "--supersede", "--data-dir", copy.data, **empty)
    assert balance(copy.start()) == "100.00"


@pytest.mark.nightly
def test_the_clone_of_a_quiet_wallet_neither_starts_nor_splits_once_there_is_another_cut(
    production: Stack, copy: Stack, location: Path, settings: dict[str, str]
) -> None:
    roles = ("writer", "reader", "backup", "nats-server")
    await_another_cut(location)
    for role in roles:
        production.kill(role, signal.SIGSTOP)
    clone_disk(production, copy)
    for role in roles:
        production.kill(role, signal.SIGCONT)
    for _ in range(2):  # the first may have been counted before the clone was taken
        await_another_cut(location)
    assert LEFT_BEHIND in copy.refuses_to_start()
    split = run("split", "--partitions", 2, "--data-dir", copy.data, **settings)
    assert "delete neither" in split.stderr
    production.stop()
    production.start().await_output("backed up to")


@pytest.mark.nightly
def test_a_running_wallet_that_is_left_behind_keeps_paying_and_says_so(
    production: Stack, copy: Stack, location: Path, settings: dict[str, str]
) -> None:
    production.stop()
    clone_disk(production, copy)
    spend(production.start())
    production.stop()
    with unmounted(location):
        location.mkdir()
        copy.start(SKIP)
        until(lambda: copy.pids("backup"), bool)
        copy.kill("backup", signal.SIGSTOP)
        shutil.rmtree(location)
    copy.kill("backup")
    copy.kill("writer")
    spend(copy)
    until(lambda: get(f"{copy.url}/wallet/status"), lambda status: "is not backed up" in status)
    until(lambda: get(f"{copy.url}/readyz"), lambda body: "backup_failing" in body)
    assert LEFT_BEHIND in run("backup", "base", "--data-dir", copy.data, **settings).stderr
    copy.stop()
    assert LEFT_BEHIND in copy.refuses_to_start()


@pytest.mark.nightly
def test_a_second_service_and_a_split_stop_no_wallet_and_the_split_can_be_rolled_back(
    production: Stack, copy: Stack, location: Path, settings: dict[str, str]
) -> None:
    command = [sys.executable, "-m", "ewallet", "backup", "run", f"--data-dir={production.data}"]
    production.stop()
    production.start("--no-backup-wait")  # a waiting wallet admits no second service
    await_another_cut(location)
    production.kill("backup", signal.SIGSTOP)
    with subprocess.Popen(command, env=environment(**settings)) as second:
        try:
            await_another_cut(location)
        finally:
            second.kill()
    production.kill_everything()
    production.start().stop()

    ewallet("split", "--partitions", 2, "--data-dir", production.data, **settings)
    for _ in range(2):
        production.start().stop()
    DataFolder(production.data).before_split(1).rename(copy.data)
    assert "has been replaced" in copy.refuses_to_start()
    with unmounted(location):
        assert "has been replaced" in copy.refuses_to_start()
    (claim,) = location.glob("recent/*/claim")
    shutil.rmtree(claim.parent)
    spend(copy.start())


@pytest.mark.nightly
@pytest.mark.parametrize("seed", range(5))  # fifty starts in one test could meet the hang guard
async def test_ten_starts_after_kills_under_load_meet_no_refusal(
    production: Stack, location: Path, seed: int
) -> None:
    moments = random.Random(seed)
    numbers = count()

    async def pay(client: AsyncWalletClient) -> None:
        for number in numbers:
            await client.transfer("bank", "shop", "1.00", "USD", f"t{number}")

    for _ in range(10):
        async with (
            AsyncWalletClient(production.url, timeout_s=COMMAND_S_MAX) as client,
            asyncio.TaskGroup() as group,
        ):
            payers = [group.create_task(pay(client)) for _ in range(4)]
            await asyncio.to_thread(await_another_cut, location)
            await asyncio.sleep(moments.random())  # any moment between two cuts
            production.kill_everything()
            for each in payers:
                each.cancel()
        assert "NOT BACKED UP" not in production.start().output
