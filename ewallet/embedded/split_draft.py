"""The new wallet of a split, which is built inside the data folder and committed by one rename.

    split.draft/  ── rename ──▶  split.committed/  ── `finish_split` ──▶  nats/, history/

Before the rename the wallet is the old one, and after it the new one.
"""

import os
import shutil
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from contracts.partitions import partition_name
from ewallet.embedded.data_folder import DataFolder, open_data_folder
from infra.runtime.process import FatalError
from infra.storage.checked_file import sync_file, sync_folder
from infra.storage.partition_store import history_folder


@contextmanager
def new_draft(folder: DataFolder) -> Iterator[DataFolder]:
    """Yield an empty data folder inside a locked one. Commit it at the end, or delete it.

    Its files need not be durable yet. Raise FatalError or OSError.
    """
    rollback = folder.before_split(folder.partitions)
    if rollback.exists():
        raise FatalError(
            f"{rollback} exists already, and a split keeps the old wallet there. Move it away or"
            " delete it."
        )
    for path in (folder.store, folder.history, folder.high_water_marks):
        if path.is_symlink() or path.is_mount():  # `finish_split` must be able to move it
            raise FatalError(
                f"{path} is a symbolic link or a mount point, and a split replaces it. Nothing was"
                " changed. Move its content into the data folder, which may itself be either."
            )
    try:
        yield open_data_folder(folder.split_draft)
        _sync_tree(folder.split_draft)
        folder.split_draft.rename(folder.committed_split)
    finally:
        shutil.rmtree(folder.split_draft, ignore_errors=True)


def share_history(old: DataFolder, new: DataFolder, parent: int, partitions: Iterable[int]) -> None:
    """Give partitions of the new wallet a parent's history files, so that none replays the past.

    The files name stream sequences, so these must be the same in the new journals. Hard links are
    safe, because a finished file is only ever unlinked, or repaired to what it was. An unfinished
    one (`*.new`) is overwritten in place, so it is left out.
    """
    prefix = f"{partition_name(parent)}-"
    finished = [path for path in old.history.glob(f"{prefix}*/*") if not path.suffix]
    for partition in partitions:
        for path in finished:
            target = history_folder(new.root, partition, path.parent.name.removeprefix(prefix))
            target.mkdir(parents=True, exist_ok=True)
            try:
                os.link(path, target / path.name)
            except OSError:  # some file systems have no hard links
                shutil.copy(path, target)


def _sync_tree(root: Path) -> None:
    for path in root.iterdir():
        if path.is_dir():
            _sync_tree(path)
        else:
            with path.open("rb") as file:
                sync_file(file.fileno())
    sync_folder(root)
