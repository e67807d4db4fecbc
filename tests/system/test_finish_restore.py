"""Ann can't withdraw her money again, neither from a restored wallet nor from the old one."""

import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from urllib.request import Request, urlopen

import pytest

from backup.history.stored_cuts import read_cut
from ewallet_client import RejectedError, UnknownOutcomeError, WalletClient
from infra.backup.locations import Folder
from infra.backup.timeline import timelines_with_cuts
from infra.runtime.wall_clock import unix_ms
from rig.polling import until
from tests.proxy.access.issuer import AUDIENCE, NAME, Issuer
from tests.system.commands import COMMAND_S_MAX, ewallet, run
from tests.system.embedded_stack import Stack

pytestmark = [pytest.mark.server, pytest.mark.slow]

SCOPES = [f"--scope={each}" for each in ("read", "open", "issue", "transfer", "every-account")]


@pytest.fixture
def issuer(tmp_path: Path) -> Issuer:
    return Issuer(tmp_path)


@pytest.fixture
def stacks(tmp_path: Path, issuer: Issuer) -> Iterator[list[Stack]]:
    settings = {
        "EWALLET_AUTH": "1",
        "EWALLET_JWT_ISSUER": NAME,
        "EWALLET_JWT_AUDIENCE": AUDIENCE,
        "EWALLET_JWT_KEYS": str(issuer.jwks),
    }
    made = [Stack(tmp_path / name, **settings) for name in ("old", "new")]
    yield made
    for each in made:
        each.end()


def new_key(wallet: Stack) -> str:
    return ewallet("keys", "create", "backend", *SCOPES, "--data-dir", wallet.data).strip()


def withdraw(
    wallet: Stack, key: str, transaction_id: str, timeout_s: float = COMMAND_S_MAX
) -> None:
    with WalletClient(wallet.url, key=key, timeout_s=timeout_s) as client:
        client.transfer("ann", "bank", "100.00", "USD", transaction_id)


def get(wallet: Stack, path: str, key: str = "", method: str = "GET") -> dict[str, object]:
    headers = {"Authorization": f"Bearer {key}"}
    request = Request(wallet.url + path, headers=headers, method=method)  # noqa: S310
    with urlopen(request, timeout=COMMAND_S_MAX) as response:  # noqa: S310
        body: dict[str, object] = json.load(response)
    return body


@pytest.mark.parametrize("way", ["HTTP", pytest.param("command", marks=pytest.mark.nightly)])
def test_tokens_wait_for_the_finish(
    stacks: list[Stack], issuer: Issuer, tmp_path: Path, way: str
) -> None:
    old, new = stacks
    token = issuer.token(scope="read transfer", exp=4e9)
    with WalletClient(old.start().url, key=new_key(old), timeout_s=COMMAND_S_MAX) as backend:
        backend.open_account("bank", "USD", "unlimited")
        backend.open_account("ann", "USD", owner=f"{NAME}#ann")
        backend.transfer("bank", "ann", "100.00", "USD", "top-up")
    old.stop()
    backup = old.data / "backup"
    shutil.copytree(backup, tmp_path / "earlier")
    withdraw(old.start(), token, "withdrawal")
    old.kill_everything()
    shutil.rmtree(backup)
    (tmp_path / "earlier").rename(backup)  # the machine died before the backup had the withdrawal

    secret = str(old.data / "backup-secret")
    printed = ewallet("restore", backup, "--data-dir", new.data, EWALLET_BACKUP_SECRET_FILE=secret)
    assert "tokens are shut out" in printed
    assert "omits the API keys" in printed
    assert f"ewallet finish-restore --data-dir {new.data}" in printed
    key = new_key(new.keep().start())
    with pytest.raises(UnknownOutcomeError, match="restore_unfinished"):
        withdraw(new, token, "again", timeout_s=2)
    assert "restore_unfinished" in str(get(new, "/readyz"))

    withdraw(new, key, "withdrawal")
    if way == "HTTP":
        assert get(new, "/wallet/restore/finish", key, "POST") == {"status": "finished"}
    else:
        assert "is finished" in ewallet("finish-restore", "--data-dir", new.data)
    with pytest.raises(RejectedError, match="insufficient_funds"):
        withdraw(new, token, "again")
    assert get(new, "/session", token)["restore"] == "finished"
    assert "has been replaced" in old.refuses_to_start()


def test_a_rehearsal_pays_only_once_it_is_kept_which_retires_the_old_wallet(
    stacks: list[Stack],
) -> None:
    old, new = stacks
    old_key = new_key(old.start())
    with WalletClient(old.url, key=old_key, timeout_s=COMMAND_S_MAX) as backend:
        backend.open_account("bank", "USD", "unlimited")
        backend.open_account("ann", "USD")
        backend.transfer("bank", "ann", "100.00", "USD", "top-up")
    paid_ms = unix_ms()
    backup = Folder(old.data / "backup")
    (timeline,) = until(lambda: timelines_with_cuts(backup), bool)
    until(lambda: read_cut(backup, timeline, None).taken_ms, lambda cut_ms: cut_ms > paid_ms)
    secret = {"EWALLET_BACKUP_SECRET_FILE": str(old.data / "backup-secret")}
    printed = ewallet("restore", backup.path, "--data-dir", new.data, **secret)
    keep = ("keep-restore", "--data-dir", new.data)
    assert f"ewallet keep-restore --data-dir {new.data}" in printed

    key = new_key(new.start())
    withdraw(old, old_key, "withdrawal")
    with pytest.raises(UnknownOutcomeError, match="restore_not_kept"):
        withdraw(new, key, "withdrawal")
    with WalletClient(new.url, key=key, timeout_s=COMMAND_S_MAX) as backend:
        assert backend.account("ann")["balance"] == "100.00"
        with pytest.raises(RejectedError, match="transfer_not_found"):
            backend.recorded_transfer("ann", "withdrawal")
    assert "restore_not_kept" in str(get(new, "/readyz"))
    assert new.verify().returncode == 0

    assert "is still running" in run(*keep, "--force").stderr
    old.stop()
    assert "is retired" in ewallet(*keep, "--force")  # the old wallet has paid since the restore
    withdraw(new, key, "withdrawal")
    assert get(new, "/session", key)["restore"] == "unfinished"
    assert "is finished" in ewallet("finish-restore", "--data-dir", new.data)
    with pytest.raises(RejectedError, match="insufficient_funds"):
        withdraw(new, key, "again")
    assert "has been replaced" in old.refuses_to_start()


def test_a_restore_of_a_rehearsal_owes_its_writes_and_retires_both_wallets(
    tmp_path: Path,
) -> None:
    first, second, third = (Stack(tmp_path / name) for name in ("first", "second", "third"))

    def restore(old: Stack, new: Stack) -> str:
        secret = {"EWALLET_BACKUP_SECRET_FILE": str(old.data / "backup-secret")}
        printed = ewallet("restore", old.data / "backup", "--data-dir", new.data, **secret)
        return printed.partition("sure to have every write through ")[2].split()[0]

    try:
        with WalletClient(first.start().url, timeout_s=COMMAND_S_MAX) as client:
            client.open_account("bank", "USD", "unlimited")
        first.stop()
        lost_since = restore(first, second)
        with WalletClient(second.start().url, timeout_s=COMMAND_S_MAX) as client:
            client.account("bank")
        second.stop()
        assert restore(second, third) == lost_since
        third.start()
        assert ewallet("finish-restore", "--data-dir", third.data).count("is retired") == 2
        assert "has been replaced" in first.refuses_to_start()
    finally:
        for each in (first, second, third):
            each.end()
