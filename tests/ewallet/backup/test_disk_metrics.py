"""The backup service reports its own disk, which no proxy can see."""

import shutil
from pathlib import Path

from ewallet.backup.service.metrics import BackupMetrics

LABELS = {"process": "backup-service", "disk": "data"}


def test_the_disk_is_reported_once_the_data_folder_exists(tmp_path: Path) -> None:
    sample = BackupMetrics(lambda: 0, tmp_path / "data").registry.get_sample_value
    assert sample("ewallet_disk_free_bytes", LABELS) is None
    (tmp_path / "data").mkdir()
    size = shutil.disk_usage(tmp_path).total
    assert sample("ewallet_disk_size_bytes", LABELS) == size
    assert 0 < (sample("ewallet_disk_free_bytes", LABELS) or 0) < size
