"""systemd accepts deploy/ewallet.service: `make container`."""

from pathlib import Path

import pytest

from tests.container.machine import shell
from tests.e2e.cluster import REPOSITORY

pytestmark = pytest.mark.external


def test_systemd_accepts_the_unit_without_a_warning(tmp_path: Path) -> None:
    """The unit's program must exist, so this clone stands in for the one in /opt."""
    text = (REPOSITORY / "deploy/ewallet.service").read_text()
    unit = tmp_path / "ewallet.service"
    unit.write_text(text.replace("/opt/ewallet", str(REPOSITORY)))
    # A misspelt directive is only a warning. Those about the machine's other units don't count.
    assert unit.name not in shell(f"systemd-analyze verify {unit}")
