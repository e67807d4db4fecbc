"""The alerts and the dashboard agree with the documents and the metrics."""

import re

import pytest

from tests.monitoring.files import ALERTS, ROOT

RUNBOOK = "docs/operate/runbook.md"


def test_the_runbook_has_one_heading_for_each_alert() -> None:
    headings = re.findall(r"^### (Ewallet\w+)$", (ROOT / RUNBOOK).read_text(), re.MULTILINE)
    assert sorted(headings) == sorted(ALERTS)


@pytest.mark.parametrize("name", ALERTS)
def test_an_alert_links_to_its_heading(name: str) -> None:
    assert ALERTS[name]["annotations"]["runbook_url"] == f"{RUNBOOK}#{name.lower()}"


def test_the_monitoring_page_lists_each_alert_with_its_severity() -> None:
    page = (ROOT / "docs/operate/monitoring.md").read_text()
    listed = dict(re.findall(r"^\| \[(\w+)\]\S+ \| (\w+) \|", page, re.MULTILINE))
    assert listed == {name: rule["labels"]["severity"] for name, rule in ALERTS.items()}
