"""The figures of the split's benchmark."""

import os
from pathlib import Path

from bench.reports.split import Split, split_rows
from bench.split import disk_bytes


def test_hard_links_take_no_more_disk(tmp_path: Path) -> None:
    with (tmp_path / "file").open("wb") as file:
        file.write(os.urandom(100_000))
        file.flush()
        os.fsync(file.fileno())
    alone = disk_bytes(tmp_path)
    (tmp_path / "folder").mkdir()
    (tmp_path / "folder" / "link").hardlink_to(tmp_path / "file")
    assert disk_bytes(tmp_path) == alone >= 100_000


def test_each_workload_is_extrapolated_without_multiplying_the_fixed_cost() -> None:
    def split(workload: str, transfers: int, pause_s: float, megabytes: int) -> Split:
        return Split(workload, transfers, 1, 4, 0, 0, "", 0, pause_s, 3 * [megabytes * 10**6])

    rows = split_rows(
        [
            split("", 0, 10, 5),
            split("in batches", 10**6, 99, 99),
            split("in batches", 10**7, 15, 15),
            split("one by one", 10**5, 13, 15),
        ]
    )
    assert [row[:4] for row in rows[4:]] == [
        ("*computed: 100,000,000 in batches*", "*1 to 4*", "*60 s*", "*105 MB*"),
        ("*computed: 100,000,000 one by one*", "*1 to 4*", "*50 min*", "*10.0 GB*"),
    ]
