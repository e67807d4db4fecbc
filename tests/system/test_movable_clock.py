"""A test wallet stays one, and keeps its time, across a crash, a split and a restore."""

from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from ewallet_client import RejectedError, WalletClient
from tests.system.commands import ewallet, run, status_of
from tests.system.embedded_stack import Stack

pytestmark = [pytest.mark.server, pytest.mark.slow]

START = "--test-clock=2020-01-31T23:00:00Z"


def pay(stack: Stack, transaction_id: str) -> str:
    """Pay as a new client's first request, and return the payment's date."""
    with WalletClient(stack.url) as client:
        at = client.transfer("bank", "ann", "1.00", "USD", transaction_id)["completed_at"]
        status = client.status()
    assert status["is_test_wallet"]
    assert status["at"][:10] == at[:10]
    return at


def move(stack: Stack, to: str) -> None:
    with WalletClient(stack.url) as client:
        assert client.move_clock(to)["at"][:10] == to[:10]


def test_a_test_wallet_survives_a_crash_a_split_and_a_restore(stack: Stack, tmp_path: Path) -> None:
    with WalletClient(stack.configure(EWALLET_PROXIES="2").start(START).url) as client:
        client.open_account("bank", "USD", "unlimited")
        client.open_account("ann", "USD")
    assert pay(stack, "first").startswith("2020-01-31T23:")
    move(stack, "2021-06-01T00:00:00Z")
    assert "This is a test wallet. Its clock says 2021-06-01" in status_of(stack.url).stdout

    stack.kill_everything()
    assert "has a wallet already" in stack.refuses_to_start(START)
    assert pay(stack.start(), "after-crash").startswith("2021-06-01")
    stack.stop()

    ewallet("split", "--partitions", 2, "--data-dir", stack.data)
    assert pay(stack.configure(EWALLET_GROUPS="2").start(), "after-split").startswith("2021-06-01")
    move(stack, "2022-06-01T00:00:00Z")
    last_at = pay(stack, "last")
    ewallet("backup", "export", tmp_path / "wallet.backup", "--data-dir", stack.data)
    for beginning, *first in (("VERIFIED", "--from-start"), ("RESUMED",)):
        report = ewallet("verify", "--resume", tmp_path / "audit", *first, "--data-dir", stack.data)
        assert beginning in report
        assert "TEST WALLET" in report
    stack.stop()

    restored = Stack(tmp_path / "restored")
    ewallet("restore", tmp_path / "wallet.backup", "--data-dir", restored.data)
    try:
        assert last_at < pay(restored.keep().start(), "after-restore") < "2022-06-02"
        move(restored, "2023-06-01T00:00:00Z")
        assert pay(restored, "moved-again").startswith("2023-06-01")
    finally:
        restored.end()


def test_no_variable_option_or_request_moves_another_wallets_clock(stack: Stack) -> None:
    stack.configure(EWALLET_TEST_CLOCK="2020-01-31T23:00:00Z").start()
    with WalletClient(stack.url) as client:
        opened_at = datetime.fromisoformat(client.open_account("ann", "USD")["opened_at"])
        assert opened_at > datetime.now(UTC) - timedelta(days=1)
        assert not client.status()["is_test_wallet"]
        with pytest.raises(RejectedError, match="not_a_test_wallet"):
            client.move_clock(opened_at + timedelta(days=1))
    assert "TEST WALLET" not in ewallet("verify", "--data-dir", stack.data)
    stack.stop()
    assert "has a wallet already" in stack.refuses_to_start(START)


def test_a_test_wallet_cannot_start_in_the_future(tmp_path: Path) -> None:
    ended = run("up", "--test-clock=2999-01-01T00:00:00Z", "--data-dir", tmp_path / "wallet")
    assert "can't be ahead of the real time" in ended.stderr
    assert not (tmp_path / "wallet").exists()
