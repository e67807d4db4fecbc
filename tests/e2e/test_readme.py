"""Runs the README's requests against the cluster."""

import json
import re
import subprocess
from typing import Any, Final

import pytest

from tests.e2e.cluster import REPOSITORY, Cluster

pytestmark = [pytest.mark.e2e, pytest.mark.server, pytest.mark.faults]

SHOWN_AT: Final = "127.0.0.1:8080"
CALL: Final = re.compile(r"^\$ (curl .*(?:\n +.*)*)\n(\{.*\})?", re.MULTILINE)
"""A command, and below it the response if one is shown."""


def run(cluster: Cluster, command: str) -> dict[str, Any]:
    """Run a command of the README against a cluster, and return the response."""
    assert SHOWN_AT in command
    there = command.replace(SHOWN_AT, f"127.0.0.1:{cluster.port}")
    done = subprocess.run(
        ["sh", "-c", there], capture_output=True, text=True, timeout=30, check=False
    )
    assert done.returncode == 0, f"{there}:\n{done.stderr}"
    response: dict[str, Any] = json.loads(done.stdout)
    return response


def test_the_first_transfer_and_its_retry_return_what_the_readme_shows(
    cluster: Cluster,
) -> None:
    chapter = (REPOSITORY / "README.md").read_text().split("## The first transfer")[1]
    calls = CALL.findall(chapter)
    assert len(calls) == 4
    for command, shown in [*calls, *calls]:
        members = json.loads(shown.replace(",…}", "}") or "{}")
        response = run(cluster, command)
        assert response | members == response
