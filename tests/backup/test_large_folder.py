"""A backup's folder deletes the files that a crash left, and stays cheap when it has many parts."""

import os
import time
from pathlib import PurePath
from unittest.mock import patch

import pytest

from infra.backup.locations import Folder


def test_a_write_deletes_only_temporary_files_that_are_an_hour_old(tmp_path):
    for name, age_s in {"1": 3_700, "2.crashed.new": 3_700, "3.busy.new": 3_500}.items():
        (tmp_path / name).touch()
        os.utime(tmp_path / name, (time.time() - age_s,) * 2)
    Folder(tmp_path).create("4", b"")
    assert {path.name for path in tmp_path.iterdir()} == {"1", "3.busy.new", "4"}


@pytest.mark.parametrize(
    "use",
    [
        pytest.param(lambda folder: folder.create("journal/new", b""), id="write"),
        pytest.param(lambda folder: folder.parts("journal", refresh=True), id="list"),
    ],
)
def test_no_path_object_is_built_for_each_part(use, tmp_path):
    (tmp_path / "journal").mkdir()
    for first in range(1, 201):
        (tmp_path / "journal" / str(first)).touch()
    with patch.object(PurePath, "__init__", autospec=True, side_effect=PurePath.__init__) as built:
        use(Folder(tmp_path))
    assert 0 < built.call_count < 50


def test_a_series_of_writes_searches_for_temporary_files_only_once(tmp_path):
    folder = Folder(tmp_path)
    folder.create("1", b"")
    crashed = tmp_path / "2.crashed.new"
    crashed.touch()
    os.utime(crashed, (0, 0))
    folder.create("3", b"")
    assert crashed.exists()
    with patch.object(time, "time", return_value=time.time() + 60):
        folder.create("4", b"")
    assert not crashed.exists()
