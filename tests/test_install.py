"""`make up` says at once whether it supports a Python, and never compiles a dependency."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Final

import pytest

ROOT: Final = Path(__file__).parents[1]


def make(*arguments: str, **variables: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        ["make", *arguments],
        cwd=ROOT,
        env=os.environ | {"MAKEFLAGS": ""} | variables,
        capture_output=True,
        text=True,
        check=False,
    )


@pytest.mark.parametrize(
    ("minor", "is_supported"), [(10, False), (11, True), (14, True), (15, False)]
)
def test_an_unsupported_python_is_rejected_before_anything_is_installed(
    tmp_path: Path, minor: int, *, is_supported: bool
) -> None:
    (tmp_path / "sitecustomize.py").write_text(f"import sys; sys.version_info = (3, {minor}, 1)")
    (tmp_path / "venv.py").write_text("raise SystemExit('began to install')")
    done = make("up", f"PYTHON={sys.executable}", f"VENV={tmp_path}/new", PYTHONPATH=str(tmp_path))
    assert ("began to install" in done.stderr) == is_supported
    assert ("needs Python 3.11 to 3.14" in done.stderr) != is_supported


def test_dependencies_are_installed_only_from_wheels() -> None:
    commands = make("--dry-run", "--always-make", "install", "site", "chart").stdout.splitlines()
    installs = [command for command in commands if "--require-hashes" in command]
    assert installs
    assert [command for command in installs if "--only-binary :all:" not in command] == []
