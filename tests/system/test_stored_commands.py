"""In a wallet that waits for its backup, the operator's commands show only what is stored."""

import json
import os
import re
import shutil
import signal
import subprocess
from decimal import Decimal
from itertools import count
from pathlib import Path
from typing import Final

import pyarrow.parquet as pq
import pytest

from ewallet_client import UnknownOutcomeError, WalletClient
from rig.polling import until
from tests.support.backup_settings import backup_in
from tests.system.commands import COMMAND_S_MAX, environment
from tests.system.embedded_stack import Stack
from tests.system.waiting_wallet import give_ann_100, readiness, spend, start_waiting

pytestmark = [pytest.mark.server, pytest.mark.slow]

LEFT_OUT: Final = "the journals' newest events are left out"
SCOPES: Final = [f"--scope={each}" for each in ("open", "issue", "transfer", "every-account")]


class Operator:
    """Runs commands beside a wallet with a named backup."""

    def __init__(self, stack: Stack, folder: Path) -> None:
        self.stack = stack
        self.settings = backup_in(folder)
        self.location = Path(self.settings["EWALLET_BACKUP"])
        self.notes = ""
        """What the last command wrote to stderr."""
        self._paths = (folder / f"output-{number}" for number in count())
        stack.configure(**self.settings, EWALLET_PARTITIONS="2")

    def run(self, *words: object, status: int = 0) -> str:
        ended = subprocess.run(
            [*self.stack.command, *map(str, words)],
            env=environment(**self.settings, EWALLET_DATA_DIR=str(self.stack.data)),
            capture_output=True,
            text=True,
            timeout=COMMAND_S_MAX,
            check=False,
        )
        self.notes = ended.stderr
        assert ended.returncode == status, ended.stdout + ended.stderr
        return ended.stdout

    def unmount(self) -> None:
        self.location.rename(self.location.with_name("unmounted"))

    def mount(self) -> None:
        self.location.with_name("unmounted").rename(self.location)

    def checkpoint(self) -> Path:
        path = next(self._paths)
        path.write_text(self.run("checkpoint"))
        return path

    # Each of these returns how much the bank has paid, according to one command.

    def verify(self) -> Decimal:
        (totals,) = json.loads(self.run("verify", "--json"))["totals"]
        return -Decimal(totals["negative"])

    def replay(self, *source: object) -> Decimal:
        lines = self.run("replay", "--csv", *source).splitlines()
        (bank,) = (line for line in lines if line.startswith("bank,"))
        return -Decimal(bank.split(",")[2].lstrip("'"))

    def sql(self) -> Decimal:
        query = "SELECT balance FROM accounts WHERE account_id = 'bank'"
        return -Decimal(json.loads(self.run("sql", "--json", query))["balance"])

    def trial_balance(self) -> Decimal:
        lines = self.run("trial-balance", "2020-01-01", "2999-01-01", "--json").splitlines()
        (bank,) = (row for row in map(json.loads, lines) if row["account"] == "bank")
        return -Decimal(bank["closing"])

    def export(self) -> Decimal:
        folder = next(self._paths)
        self.run("export", folder)
        rows = pq.read_table(folder / "accounts.parquet").to_pylist()
        (bank,) = (row for row in rows if row["account_id"] == "bank")
        return -bank["balance"]

    def backup_export(self) -> Decimal:
        file = next(self._paths)
        self.run("backup", "export", file)
        notes = self.notes
        paid = self.replay("--backup", file)
        self.notes = notes
        return paid


def test_commands_omit_a_payment_until_the_backup_has_it(stack: Stack, tmp_path: Path) -> None:
    operator = Operator(stack, tmp_path)
    stopped_too = [operator.verify, operator.replay, operator.export, operator.backup_export]
    commands = [*stopped_too, operator.sql, operator.trial_balance]
    stack.start()
    with WalletClient(stack.url, timeout_s=COMMAND_S_MAX) as client:
        client.open_account("bank", "USD", "unlimited")
        client.open_account("ann", "USD")
        client.transfer("bank", "ann", "100.00", "USD", "stored")
    assert (operator.sql(), operator.notes) == (100, "")

    stack.kill("backup", signal.SIGSTOP)
    with WalletClient(stack.url, timeout_s=2) as client, pytest.raises(UnknownOutcomeError):
        client.transfer("bank", "ann", "7.00", "USD", "unstored")
    assert operator.verify() == 100, "the service is silent, so the location tells"
    assert LEFT_OUT in operator.notes

    operator.unmount()
    stack.kill("backup", signal.SIGCONT)
    for paid in commands:
        assert (paid(), LEFT_OUT in operator.notes) == (100, True), paid.__name__
    checkpoints = [operator.checkpoint()]

    stack.kill_everything()
    operator.run("backup", "export", tmp_path / "rescue", status=os.EX_CONFIG)
    assert "--skip-backup-check" in operator.notes
    assert list(tmp_path.glob("rescue*")) == []
    operator.mount()
    for paid in stopped_too:
        assert (paid(), LEFT_OUT in operator.notes) == (100, True), paid.__name__
    checkpoints.append(operator.checkpoint())
    for checkpoint in checkpoints:  # a restore would have every frame that they name
        operator.run("verify", "--backup", operator.location, "--checkpoint", checkpoint)

    stack.start()
    with WalletClient(stack.url, timeout_s=COMMAND_S_MAX) as client:
        until(lambda: client.account("ann")["balance"], "107.00".__eq__)
    for paid in commands:
        assert (paid(), LEFT_OUT in operator.notes) == (107, False), paid.__name__
    report = json.loads(operator.run("verify", "--json", "--checkpoint", checkpoints[0]))
    assert (report["readers_compared"], report["totals_not_compared"]) == (True, [])

    stack.stop()
    operator.unmount()
    assert operator.backup_export() == 107, "nothing is unstored, so the location isn't needed"


def test_a_split_or_restored_wallet_can_be_read_before_its_first_start(
    stack: Stack, tmp_path: Path
) -> None:
    operator = Operator(stack, tmp_path)
    give_ann_100(stack.start())
    assert "can be restored" in operator.run("backup", "base")
    status = operator.run("backup", "status")
    assert "restore     would lose nothing" in status
    assert "closed      no" in status
    copy = shutil.copytree(operator.location, tmp_path / "copy")
    assert "this copy may be outdated" in operator.run("backup", "status", copy)
    stack.stop()

    operator.run("split", "--partitions", 4)
    assert (operator.verify(), LEFT_OUT in operator.notes) == (100, False)
    stack.configure(EWALLET_PARTITIONS="4").start().stop()
    assert re.search(r"closed +by timeline \d+, for good", operator.run("backup", "status"))

    shutil.rmtree(stack.data)
    operator.run("restore", operator.location, "--supersede")
    assert (operator.verify(), LEFT_OUT in operator.notes) == (100, False)
    assert "until that wallet starts" in operator.run("backup", "status")


def test_a_change_to_the_keys_succeeds_only_once_the_backup_has_it(
    stack: Stack, tmp_path: Path
) -> None:
    operator = Operator(stack, tmp_path)
    stack.configure(EWALLET_AUTH="1").start()
    key = operator.run("keys", "create", "leaked", *SCOPES).strip()
    key_id = key.split("_")[1]

    operator.unmount()
    assert operator.run("keys", "create", "unstored", *SCOPES, status=1) == ""
    assert "No key was created" in operator.notes
    assert operator.run("keys", "revoke", key_id, status=1) == ""
    assert "a restore would undo it" in operator.notes
    listed = operator.run("keys", "list")
    assert ("leaked" in listed, "unstored" in listed) == (False, False)
    assert "may bring back revoked keys" in operator.notes

    operator.mount()
    until(lambda: readiness(stack), lambda found: found and not found.startswith("503"))
    operator.run("keys", "revoke", key_id, status=1)
    assert "in the wallet or in its backup" in operator.notes


def test_commands_keep_the_promise_until_a_start_without_waiting_has_withdrawn_it(
    stack: Stack, tmp_path: Path
) -> None:
    operator = Operator(stack, tmp_path)
    give_ann_100(stack.start()).stop()
    operator.unmount()
    start_waiting(stack.configure(EWALLET_BACKUP_WAIT="0"))
    operator.run("checkpoint", status=os.EX_CONFIG)
    assert "shows only what its backup has" in operator.notes
    operator.run("keys", "revoke", "0a0b0c0d", status=os.EX_CONFIG)
    assert "Nothing was changed" in operator.notes

    operator.mount()
    stack.await_ready()
    stack.kill("backup", signal.SIGSTOP)
    spend(stack)
    assert "shop,USD,100.00" in operator.run("replay", "--csv")
    stack.kill("backup", signal.SIGCONT)
