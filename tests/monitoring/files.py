"""The alerts and the dashboard in deploy/, as data."""

import json
import subprocess
from pathlib import Path
from typing import Any, Final

import yaml

ROOT: Final = Path(__file__).parents[2]
DEPLOY: Final = ROOT / "deploy"

ALERTS: Final[dict[str, Any]] = {
    rule["alert"]: rule
    for group in yaml.safe_load((DEPLOY / "alerts.yml").read_text())["groups"]
    for rule in group["rules"]
}
"""The alerting rules by name."""

DASHBOARD: Final[dict[str, Any]] = json.loads((DEPLOY / "grafana/dashboard.json").read_text())

QUERIES: Final[list[tuple[str, str]]] = [
    (panel["title"], target["expr"])
    for panel in DASHBOARD["panels"]
    for target in panel.get("targets", [])
]
"""Each query of the dashboard, after the title of its panel."""


def promtool(*arguments: object, stdin: str = "") -> None:
    """Run promtool, and fail with its output unless it succeeds."""
    command = ["promtool", *map(str, arguments)]
    done = subprocess.run(
        command, input=stdin, capture_output=True, text=True, timeout=120, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
