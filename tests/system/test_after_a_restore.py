"""The backup guide's steps after a restore lose no money, and their order matters."""

import re
import shutil
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Final, NamedTuple

import pytest

from ewallet_client import RejectedError, WalletClient
from tests.system.bank import STALL_S_MAX
from tests.system.commands import ewallet
from tests.system.embedded_stack import Stack

pytestmark = [
    pytest.mark.server,
    pytest.mark.slow,
    pytest.mark.nightly,
    pytest.mark.xdist_group("after a restore"),
]

Write = Callable[[WalletClient], object]

BACKED_UP: Final[list[Write]] = [
    lambda wallet: wallet.open_account("bank", "USD", "unlimited"),
    lambda wallet: wallet.open_account("ann", "USD"),
    lambda wallet: wallet.open_account("thief", "USD"),
    lambda wallet: wallet.open_account(
        "dora", "USD", spending_limit={"amount": "500.00", "per": "day"}
    ),
    lambda wallet: wallet.transfer("bank", "ann", "100.00", "USD", "top-up-ann"),
    lambda wallet: wallet.transfer("bank", "thief", "30.00", "USD", "top-up-thief"),
    lambda wallet: wallet.transfer("bank", "dora", "800.00", "USD", "top-up-dora"),
]
LOST: Final[dict[str, Write]] = {
    "withdrawal": lambda wallet: wallet.transfer("ann", "bank", "100.00", "USD", "withdrawal"),
    "sign-up": lambda wallet: wallet.open_account("bob", "USD"),
    "top-up": lambda wallet: wallet.transfer("bank", "bob", "50.00", "USD", "top-up-bob"),
    "theft": lambda wallet: wallet.transfer("thief", "bank", "10.00", "USD", "theft"),
    "freeze": lambda wallet: wallet.change_account("thief", status="frozen"),
    "monday": lambda wallet: wallet.transfer("dora", "bank", "400.00", "USD", "monday"),
}


def pay_on_tuesday(wallet: WalletClient) -> None:
    wallet.transfer("dora", "bank", "400.00", "USD", "tuesday")


def pay_with_unknown_outcome(wallet: WalletClient) -> None:
    wallet.transfer("bob", "bank", "20.00", "USD", "unknown")


def books_of(wallet: WalletClient) -> dict[str, tuple[str, str]]:
    accounts = map(wallet.account, ["bank", "ann", "bob", "thief", "dora"])
    return {each["account_id"]: (each["balance"], each["status"]) for each in accounts}


class Disaster(NamedTuple):
    """A backup that lacks the last writes of its wallet."""

    location: Path
    secret: Path
    first_lost_at: datetime
    books: dict[str, tuple[str, str]]
    """Each account's balance and status, after the lost writes."""


@pytest.fixture(scope="module")
def disaster(tmp_path_factory: pytest.TempPathFactory) -> Disaster:
    folder = tmp_path_factory.mktemp("disaster")
    old = Stack(folder / "old")
    try:
        old.start("--test-clock=2020-01-06T12:00:00Z")
        with WalletClient(old.url, timeout_s=STALL_S_MAX) as wallet:
            for write in BACKED_UP:
                write(wallet)
        old.stop()
        shutil.copytree(old.data / "backup", folder / "backup")
        first_lost_at = datetime.now(UTC)
        with WalletClient(old.start().url, timeout_s=STALL_S_MAX) as wallet:
            for write in LOST.values():
                write(wallet)
            wallet.move_clock("2020-01-07T00:00:00Z")
            pay_on_tuesday(wallet)
            pay_with_unknown_outcome(wallet)
            books = books_of(wallet)
    finally:
        old.end()
    secret = old.data / "backup-secret"
    return Disaster(folder / "backup", secret, first_lost_at, books)


@pytest.fixture
def output(disaster: Disaster, stack: Stack, tmp_path: Path) -> str:
    """Restore the backup, and return what the command printed. No old wallet is left to retire."""
    location = shutil.copytree(disaster.location, tmp_path / "old backup")
    command = ("restore", location, "--data-dir", stack.data)
    printed = ewallet(*command, EWALLET_BACKUP_SECRET_FILE=str(disaster.secret))
    shutil.rmtree(location)
    return printed


@pytest.fixture
def restored(output: str, stack: Stack) -> Iterator[WalletClient]:
    assert f"ewallet up --data-dir {stack.data}" in output
    with WalletClient(stack.keep().start().url, timeout_s=STALL_S_MAX) as wallet:
        yield wallet


def test_a_restore_prints_a_time_before_every_lost_write_and_the_rule(
    disaster: Disaster, output: str
) -> None:
    (time,) = re.findall(r"sure to have every write through (\S+Z)", output)
    assert datetime.fromisoformat(time) < disaster.first_lost_at
    assert f"last cut at {time}" in output
    assert re.search(
        "(?s)keep-restore.*clients stopped.*original id.*unknown.*finish-restore", output
    )
    assert "API keys" not in output, "this wallet has no authentication"
    (sequence,) = re.findall(r"Partition 0 is restored through event (\d+)", output)
    assert int(sequence) > len(BACKED_UP)


def test_repeating_the_lost_writes_in_order_brings_the_books_back(
    disaster: Disaster, restored: WalletClient, stack: Stack
) -> None:
    for write in [*BACKED_UP, *LOST.values()]:  # the guide says to begin early
        write(restored)
    with pytest.raises(RejectedError, match="spending_limit_exceeded"):
        pay_on_tuesday(restored)
    restored.transfer("dora", "bank", "400.00", "USD", "restored-tuesday", force=True)
    pay_with_unknown_outcome(restored)

    with pytest.raises(RejectedError, match="insufficient_funds"):
        restored.transfer("ann", "bank", "100.00", "USD", "second-withdrawal")
    assert books_of(restored) == disaster.books
    assert stack.verify().returncode == 0


def test_new_writes_before_the_repeats_and_repeating_only_transfers_lose_money(
    restored: WalletClient,
) -> None:
    restored.transfer("ann", "bank", "100.00", "USD", "second-withdrawal")
    with pytest.raises(RejectedError, match="insufficient_funds"):
        LOST["withdrawal"](restored)
    with pytest.raises(RejectedError, match="to_account_not_found"):
        LOST["top-up"](restored)
    LOST["sign-up"](restored)
    with pytest.raises(RejectedError, match="to_account_not_found"):
        LOST["top-up"](restored)
    assert restored.account("thief")["status"] == "open"
