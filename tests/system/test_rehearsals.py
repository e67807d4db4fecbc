"""`ewallet restore` makes a rehearsal unless it replaces the wallet that it restores."""

import asyncio
from pathlib import Path

import pytest

from backup.restore.split import Split
from contracts.slot_map import SlotMap
from rig.nats_cluster import clustered
from rig.wallet import with_named_server
from tests.backup.archived_wallet import SECRET, ArchivedWallet, new_wallet
from tests.system.commands import ewallet

pytestmark = [pytest.mark.server, pytest.mark.slow]


@pytest.fixture
async def wallet(tmp_path: Path) -> ArchivedWallet:
    made = await new_wallet(tmp_path / "old")
    await made.back_up()
    return made


async def split(wallet: ArchivedWallet) -> None:
    at_ms = wallet.cores.now_ms
    slots = SlotMap(2, (1,))
    step = Split(wallet.world.connect(), slots, wallet.root / "scratch", now_ms=lambda: at_ms)
    await step.store(wallet.archive, SECRET)


def restore(wallet: ArchivedWallet, target: Path, *options: object, **settings: str) -> str:
    """Restore the wallet with its new backup in `target`, and return what the command printed."""
    secret = wallet.root / "secret"
    secret.write_text(SECRET)
    target.mkdir(exist_ok=True)
    settings |= {"EWALLET_BACKUP": str(target), "EWALLET_BACKUP_SECRET_FILE": str(secret)}
    return ewallet("restore", wallet.location.path, *options, **with_named_server(settings))


@pytest.mark.parametrize(
    ("is_split", "location", "is_rehearsal"),
    [
        # Without a split, the commands watch for 13 s whether the old wallet runs.
        pytest.param(False, "its own", False, marks=pytest.mark.nightly),
        pytest.param(False, "empty", True, marks=pytest.mark.nightly),
        pytest.param(False, "another wallet's", True, marks=pytest.mark.nightly),
        (True, "its own", False),
        (True, "empty", True),
    ],
)
async def test_only_the_wallets_own_location_spares_the_keeping(
    wallet: ArchivedWallet, tmp_path: Path, location: str, *, is_split: bool, is_rehearsal: bool
) -> None:
    staging = await new_wallet(tmp_path / "staging", generation=2)
    await staging.back_up()
    if is_split:
        await split(wallet)
    target = {
        "its own": wallet.location.path,
        "empty": tmp_path / "empty",
        "another wallet's": staging.location.path,
    }[location]
    options = ["--data-dir", tmp_path / "new", *([] if is_split else ["--supersede"])]
    printed = await asyncio.to_thread(restore, wallet, target, *options)
    assert ("keep-restore" in printed) == is_rehearsal

    settings = {"EWALLET_BACKUP": str(target)}
    kept = await asyncio.to_thread(ewallet, "keep-restore", *options[:2], **settings)
    assert ("is retired" in kept) == is_rehearsal


@pytest.mark.nightly
@pytest.mark.parametrize(("choice", "is_rehearsal"), [("default", False), ("/backup", True)])
async def test_a_cluster_with_the_default_backup_completes_a_split_in_a_new_volume(
    wallet: ArchivedWallet, tmp_path: Path, choice: str, *, is_rehearsal: bool
) -> None:
    """`deploy/rehearse.sh` names its volume, so that it never completes a split."""

    def restore_into_a_cluster() -> str:
        with clustered(tmp_path / "cluster", 2) as cluster:
            servers = "--nats-url", ",".join(cluster.nats_urls("writer"))
            return restore(wallet, tmp_path / "volume", *servers, EWALLET_BACKUP_CHOICE=choice)

    await split(wallet)
    printed = await asyncio.to_thread(restore_into_a_cluster)
    assert ("keep-restore" in printed) == is_rehearsal
    assert ("finish-restore" in printed) == is_rehearsal
