"""The documents agree with the code."""

import re
from pathlib import Path
from textwrap import indent

import pytest

from docs.generate import FOLDER, PAGES
from tests.support.markdown import anchor_of, titles_of

ROOT = Path(__file__).parents[1]
SERVICES = ("audit", "backup", "ewallet", "infra", "proxy", "reader", "writer")
PAGES_OF_TEXT = [*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md"), *ROOT.glob("clients/*/*.md")]
LINK = re.compile(r"\]\(([^)#:\s]+)(#[^)]+)?\)")
BROKEN_STRING = re.compile(r'"\n\s*f?"')
"""Matches the break where a string literal continues on the next line."""
CODE_SPAN = re.compile(r"`([^`]+)`")
CODE_BLOCK = re.compile(r"```.*?```", re.DOTALL)
COMMAND = re.compile(
    r"(\.venv/bin/)?ewallet |deploy/|docker |kubectl |helm |date |make |GET |\d{3} |--|\w+="
)
"""Matches an operator's commands, requests and responses. Other phrases are the wallet's output."""


@pytest.mark.parametrize("name", PAGES)
def test_reference_is_what_the_code_says(name: str) -> None:
    assert (FOLDER / name).read_text() == PAGES[name](), "run `make docs`"


@pytest.mark.parametrize("page", PAGES_OF_TEXT, ids=lambda page: page.name)
def test_links_lead_somewhere(page: Path) -> None:
    for target, anchor in LINK.findall(page.read_text()):
        found = page.parent / target
        assert found.exists(), target
        if anchor:
            assert anchor in map(anchor_of, titles_of(found)), target + anchor


def test_the_tutorials_code_is_quoted_from_the_example_app() -> None:
    page = ROOT / "docs" / "guide" / "wallet-app.md"
    text = page.read_text()
    quotes = re.findall(r"(?s)\]\((\S+)\):\n\n```\w+\n(.*?)```", text)
    assert len(quotes) == len(CODE_BLOCK.findall(text)) - text.count("```sh\n") > 0
    for link, quote in quotes:
        source = (page.parent / link).read_text()
        assert any("\n" + indent(quote, " " * width) in source for width in (0, 4, 8, 16)), quote


def test_documents_name_files_that_exist() -> None:
    folders = {*SERVICES, "clients", "contracts", "rig", "simulation", "tests"}
    named = {
        path
        for page in PAGES_OF_TEXT
        for path in re.findall(r"`([\w/]+/(?:[\w.]+\.(?:py|js))?)`", page.read_text())
        if path.split("/")[0] in folders
    }
    assert named
    assert [path for path in sorted(named) if not (ROOT / path).exists()] == []


def test_documents_name_tests_that_exist() -> None:
    texts = [path.read_text() for path in (ROOT / "tests").rglob("test_*.py")]
    tests = {name for text in texts for name in re.findall(r"def (test_\w+)\(", text)}
    pages = [page.read_text() for page in PAGES_OF_TEXT]
    named = {name for page in pages for name in re.findall(r"`(test_\w+)`", page)}
    assert named
    assert named - tests == set()


@pytest.mark.parametrize(
    "name", ["runbook.md", "backup.md", "incomplete-restores.md", "upgrade.md"]
)
def test_operators_pages_quote_what_the_wallet_says(name: str) -> None:
    paths = [path for folder in SERVICES for path in (ROOT / folder).rglob("*.py")]
    code = "".join(BROKEN_STRING.sub("", path.read_text()) for path in paths)
    page = CODE_BLOCK.sub("", (ROOT / "docs" / "operate" / name).read_text())
    lines = [span for span in CODE_SPAN.findall(page) if " " in span and not COMMAND.match(span)]
    assert lines
    assert [line for line in lines if line not in code] == []
