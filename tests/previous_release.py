"""The source of the previous minor release, from which the upgrade tests roll."""

import shutil
import subprocess
from pathlib import Path
from typing import Final

import pytest

from contracts.versions import PREVIOUS_RELEASE

PREVIOUS_COMMIT: Final = "6bb991c636d985ec7b49c2e40f7cc1e72b8db72e"
"""Release 1.1.0."""

REPOSITORY: Final = Path(__file__).parents[1]


def extract_previous_release(folder: Path) -> Path:
    """Extract its files into an empty folder, and return that folder."""
    # With the file modes of a checkout, the two builds share their unchanged layers.
    command = ["git", "-c", "tar.umask=user", "archive", PREVIOUS_COMMIT]
    archived = subprocess.run(command, cwd=REPOSITORY, capture_output=True, check=False)
    if archived.returncode:
        pytest.fail(
            f"This test builds release {PREVIOUS_RELEASE} from commit {PREVIOUS_COMMIT}, which is"
            " missing here. In a shallow clone, run `git fetch --unshallow`."
            f" ({archived.stderr.decode().strip()})"
        )
    subprocess.run(["tar", "-x", "-C", folder], input=archived.stdout, check=True)
    if (REPOSITORY / ".wheels").exists():
        shutil.copytree(REPOSITORY / ".wheels", folder / ".wheels")
    return folder
