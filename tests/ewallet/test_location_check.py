"""A folder that can't be written ends a start, holds its payments, or only lets its backup lag."""

import errno
import os

import pytest

from backup.service.cut_writer import CutWriter
from ewallet.embedded.location_check import LocationCheck, Result
from infra.backup.archive import Archive
from infra.backup.locations import Folder
from infra.runtime.process import FatalError
from rig.in_memory import Services
from tests.backup.growing_wallet import SECRET, GrowingWallet


@pytest.fixture
async def broker(tmp_path):
    world = Services(tmp_path / "services")
    world.server.generation = 1  # the timeline
    wallet = await GrowingWallet.on(world.connect())
    await wallet.grow()
    return wallet.broker


@pytest.fixture
def location(tmp_path):
    (tmp_path / "backup").mkdir()
    return Folder(tmp_path / "backup")


@pytest.fixture
def check(location, tmp_path):
    return LocationCheck(Archive(location), SECRET, tmp_path, accepts_empty=False, may_lag=True)


def fail_links(patch, number):
    def fail(*_):
        raise OSError(number, os.strerror(number))

    patch.setattr(os, "link", fail)


async def test_a_folder_without_hard_links_ends_the_start(broker, check, monkeypatch):
    fail_links(monkeypatch, errno.ENOTSUP)
    with pytest.raises(FatalError, match="without hard links"):
        await check.attempt(broker)


@pytest.mark.parametrize(
    ("number", "with_backup"),
    [
        (errno.ENOSPC, Result.LAGGING),
        (errno.EIO, Result.LAGGING),
        (errno.EACCES, Result.UNCHECKED),
        (errno.EROFS, Result.UNCHECKED),
    ],
)
async def test_only_a_wallet_that_has_a_backup_pays_through_a_passing_fault(
    broker, location, check, number, with_backup
):
    async def attempt_during_the_fault():
        with pytest.MonkeyPatch.context() as patch:
            fail_links(patch, number)
            return await check.attempt(broker)

    assert await attempt_during_the_fault() is Result.UNCHECKED
    async with CutWriter(broker, location, SECRET) as cuts:
        await cuts.catch_up()
    assert await attempt_during_the_fault() is with_backup
    data_dir = location.path.parent
    check = LocationCheck(Archive(location), SECRET, data_dir, accepts_empty=False, may_lag=False)
    assert await attempt_during_the_fault() is Result.UNCHECKED
    assert await check.attempt(broker) is Result.PASSED
