"""What a command or writer has finished keeps its name in a power cut.

POSIX promises a folder only the entries that it had at its last fsync.
"""

import os
import stat
from collections.abc import Callable
from pathlib import Path

import pytest

from ewallet.cli.events.cursor import StoredCursor
from ewallet.cli.operator.backup import new_backup
from ewallet.cli.operator.cluster_config import write_files
from ewallet.host.data_folder import open_data_folder
from infra.backup.archive import Archive
from infra.backup.locations import Folder
from tests.writer.archived_journal import JOURNAL, MESSAGES


def back_up(root: Path) -> None:
    with new_backup(root / "nightly.backup") as file:
        file.write(b"frames")


def archive_a_part_that_a_dead_service_renamed(root: Path) -> None:
    archive = Archive(Folder(root))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "fsync", lambda _: None)
        archive.store(JOURNAL, MESSAGES)
    archive.store(JOURNAL, MESSAGES)


@pytest.mark.parametrize(
    "work",
    [
        back_up,
        archive_a_part_that_a_dead_service_renamed,
        pytest.param(lambda root: Folder(root).create("recent/1/cuts/1", b"ends"), id="first cut"),
        pytest.param(lambda root: open_data_folder(root / "new" / "wallet"), id="data folder"),
        pytest.param(lambda root: write_files(root / "new", ["a"], root, 1), id="cluster-config"),
        pytest.param(lambda root: StoredCursor(root / "cursor", None).advance("a"), id="cursor"),
    ],
)
def test_every_new_name_is_synced(
    work: Callable[[Path], object], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    synced = dict[int, list[str]]()

    def fsync(descriptor: int) -> None:
        if stat.S_ISDIR((found := os.fstat(descriptor)).st_mode):
            synced[found.st_ino] = os.listdir(descriptor)  # not a path

    monkeypatch.setattr(os, "fsync", fsync)
    work(tmp_path)
    made = list(tmp_path.rglob("*"))
    assert made
    for each in made:
        assert each.name in synced.get(each.parent.stat().st_ino, []), each
