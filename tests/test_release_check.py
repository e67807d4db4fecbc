"""The page of release checks says first which checks have not passed."""

import shutil
import subprocess
import sys
from pathlib import Path
from typing import Final

SCRIPT: Final = Path(__file__).parents[1] / ".ci" / "release_check.py"


def test_a_releases_section_begins_with_the_checks_that_failed_or_did_not_run(
    tmp_path: Path,
) -> None:
    page = tmp_path / "docs" / "release-checks.md"
    page.parent.mkdir()
    page.write_text("# Release checks\n\n## 9.8.0\n")
    (tmp_path / "pyproject.toml").write_text('[project]\nversion = "9.9.0"\n')
    (tmp_path / "Makefile").write_text("cost:\n\ttrue\nbench:\n\tfalse\n")
    git = ["git", "-c", "user.name=test", "-c", "user.email=test@example.com"]
    for arguments in (["init"], ["commit", "--allow-empty", "--no-gpg-sign", "--message", "first"]):
        subprocess.run([*git, *arguments], cwd=tmp_path, check=True)

    subprocess.run([sys.executable, SCRIPT, "cost"], cwd=tmp_path, check=True)
    shutil.rmtree(tmp_path / ".release-check")  # another clone has only the page
    done = subprocess.run([sys.executable, SCRIPT, "bench"], cwd=tmp_path, check=False)

    assert done.returncode == 1
    first_line = page.read_text().partition("<!-- results of 9.9.0 -->")[2].strip().splitlines()[0]
    assert first_line.startswith("**Only 1 of the 23 checks passed.** Not run: `gate`,")
    assert first_line.endswith(" Failed: `bench`.")
