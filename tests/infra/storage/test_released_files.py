"""Files have the bytes that release 2.2 gave them, so either release reads the other's.

The expected hashes come from running this file on that release.
"""

from hashlib import sha256
from pathlib import Path
from random import Random

import numpy as np
import pytest

from infra.storage.checked_file import write_file
from infra.storage.sorted_runs import merge, write_run


def hash_of(path: Path) -> str:
    return sha256(path.read_bytes()).hexdigest()[:16]


@pytest.mark.parametrize("chunk_bytes", [1_000, 3_000_000, 10_000_000])
def test_a_file_has_the_same_checksums_and_parity_however_its_content_arrives(
    tmp_path: Path, chunk_bytes: int
) -> None:
    content = Random(1).randbytes(10_000_000)
    chunks = (content[at : at + chunk_bytes] for at in range(0, len(content), chunk_bytes))
    write_file(tmp_path / "file", chunks)
    assert hash_of(tmp_path / "file") == "6e37b17105287b01"


def test_a_run_has_the_same_order_and_filter_whether_flushed_or_compacted(tmp_path: Path) -> None:
    records = np.frombuffer(Random(1).randbytes(70_000 * 32), np.uint8).reshape(-1, 32).copy()
    records[:100, :7] = 0x80  # sort keys that differ only in their lowest bits
    records[:100, 7] = np.arange(100, 0, -1)
    write_run(tmp_path / "flushed", records)
    halves = [write_run(tmp_path / str(start), records[start::2]) for start in range(2)]
    merge(tmp_path / "compacted", halves, lambda: None)
    assert hash_of(tmp_path / "flushed") == hash_of(tmp_path / "compacted") == "938734897fba2aa6"
