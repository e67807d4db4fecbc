"""The tables and plots of docs/benchmarks.md."""

from pathlib import Path
from typing import Any

import pytest

from bench.document import (
    DOCUMENT,
    ELSEWHERE,
    HEADLINE,
    KINDS,
    README,
    headline,
    markdown,
    replaced,
    run_line,
)
from bench.loads.workloads import WORKLOADS
from bench.reports.comparison import PEER, Summary
from bench.rig.machine import describe
from bench.settings import BenchError


def test_only_the_text_between_the_markers_is_replaced() -> None:
    text = "before\n<!-- a -->\n\nold\n\n<!-- /a -->\nafter\n"
    assert replaced(text, "a", "new") == text.replace("old", "new")
    assert replaced(replaced(text, "a", "new"), "a", "old") == text


def test_a_missing_marker_is_an_error() -> None:
    with pytest.raises(BenchError, match="<!-- b -->"):
        replaced("<!-- b -->", "b", "new")


def test_the_document_has_markers_for_every_table() -> None:
    for name in (*KINDS, HEADLINE, "capacity", "million", "million-baseline"):
        text = ELSEWHERE.get(name, DOCUMENT).read_text()
        assert replaced(text, name, "x") != text


def test_the_readme_shows_the_recorded_results() -> None:
    table = DOCUMENT.read_text().partition("<!-- comparison -->")[2].partition("<!--")[0]
    rows = [line.split("|")[1:-1] for line in table.splitlines() if line.startswith("|")]
    summaries = []
    for row in rows[2:]:
        workload, peer, _, wallet, *_ = map(str.strip, row)
        for subject, text in (PEER, peer), ("1 partition", wallet):
            if text:
                speed, *ratio = text.replace(",", "").split()
                figures = float(speed), 0, 0, 0, 0, 0, 1.0 if ratio else None
                summaries.append(Summary(subject, workload, *figures, {}))
    assert headline(summaries) in README.read_text()


def test_the_document_describes_every_workload() -> None:
    described = DOCUMENT.read_text().partition("### Workloads")[2].partition("###")[0]
    assert [name for name in WORKLOADS if f"`{name}`" not in described] == []


def test_a_markdown_table_has_a_rule_below_its_head() -> None:
    assert markdown(("a", "b"), [("c", "1")]) == "| a | b |\n| --- | ---: |\n| c | 1 |"


def test_a_measurement_without_servers_is_described_without_their_versions(tmp_path: Path) -> None:
    settings = {"rounds": 1, "seconds": 5, "accounts": 2}
    document: dict[str, Any] = {"program": "x", "settings": settings, "machine": describe(tmp_path)}
    document["release"] = "2.0.0"
    assert "`x` on 2.0.0: 1 round of 5 s, 2 accounts;" in run_line(document)
    document["machine"] |= {"versions": {"nats-server": "nats-server: v2.15.1"}}
    assert " nats-server: v2.15.1," in run_line(document)
