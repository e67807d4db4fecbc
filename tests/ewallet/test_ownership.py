"""No command leaves files that the data folder's owner can't use."""

import os
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

import pytest

from ewallet.cli.operator.cluster_config import write_files
from infra.runtime.ownership import check_owner
from infra.runtime.process import FatalError
from tests.system.commands import ewallet, run
from tests.system.embedded_stack import Stack

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="only root can act for two users")

SERVICE_USER: Final = 54_321


def give_away(folder: Path) -> None:
    for path in (folder, *folder.rglob("*")):
        os.chown(path, SERVICE_USER, SERVICE_USER)


def owners(folder: Path) -> set[int]:
    return {path.stat().st_uid for path in (folder, *folder.rglob("*"))}


@contextmanager
def as_service_user() -> Iterator[None]:
    os.seteuid(SERVICE_USER)
    try:
        yield
    finally:
        os.seteuid(0)


@pytest.mark.server
@pytest.mark.slow
def test_root_may_read_a_running_wallet_but_never_writes_to_its_folder(tmp_path: Path) -> None:
    stack = Stack(tmp_path / "wallet")
    backup = tmp_path / "backup"

    def check_stopped(*words: object, folder: Path = stack.data) -> None:
        ended = run(*words, EWALLET_DATA_DIR=str(folder), EWALLET_HTTP_PORT="0")
        assert owners(folder) == {SERVICE_USER}, words
        assert ended.returncode != 0, words
        assert f"Run this command as {SERVICE_USER}" in ended.stderr, words

    try:
        stack.plan_restarts("backup exited with code 78 .* belongs to")  # it may still be starting
        stack.start()
        give_away(stack.data)
        ewallet("backup", "export", backup, "--data-dir", stack.data)
        stack.stop()
    finally:
        stack.end()
    give_away(stack.data)
    check_stopped("split", "--partitions=2")
    check_stopped("verify")  # as do backup, checkpoint, replay and export, it runs a nats-server
    check_stopped("sql", "select 1")
    for service in ("up", "writer", "reader"):
        check_stopped(service)
    (tmp_path / "empty").mkdir()
    give_away(tmp_path / "empty")
    check_stopped("restore", backup, folder=tmp_path / "empty")


def test_a_user_who_is_locked_out_learns_the_remedy_and_a_shared_volume_works() -> None:
    with TemporaryDirectory(dir="/tmp") as name:  # other users may not enter pytest's folders
        folder = Path(name)
        remedy = f"belongs to the user root, .* chown -R {SERVICE_USER} {folder}$"
        with as_service_user(), pytest.raises(FatalError, match=remedy):
            check_owner(folder)
        folder.chmod(0o770)  # as with Kubernetes' fsGroup
        with as_service_user():
            check_owner(folder)
        (folder / "history").mkdir(0o700)
        with as_service_user(), pytest.raises(FatalError, match=f"history {remedy}"):
            check_owner(folder)


def test_root_may_go_on_with_its_own_wallet_in_the_folder_of_another_user(tmp_path: Path) -> None:
    give_away(tmp_path)
    (tmp_path / "history").mkdir()
    check_owner(tmp_path)


def test_a_regenerated_cluster_configuration_keeps_its_owner(tmp_path: Path) -> None:
    write_files(tmp_path, ["a"], Path("/data"), 1)
    give_away(tmp_path)
    write_files(tmp_path, ["a", "b"], Path("/data"), 1)
    assert owners(tmp_path) == {SERVICE_USER}
