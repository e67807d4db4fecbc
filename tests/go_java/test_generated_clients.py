"""The guide's commands generate clients for Go and Java that pay a real wallet: `make go-java`."""

import asyncio
import re
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import pytest

from proxy.access.identity import Scope
from tests.go_java.gateway import Fault, run_gateway
from tests.system.commands import ewallet
from tests.system.embedded_stack import Stack
from tests.system.examples import ROOT, Example, Terminal, blocks_of

GUIDE: Final = ROOT / "docs" / "guide" / "go-and-java.md"
COMMANDS: Final = dict(zip(("go", "java"), blocks_of(GUIDE), strict=True))
PROGRAMS: Final = {"go": "main.go", "java": "src/main/java/Checkout.java"}
OUTPUT: Final = COMMANDS["go"][-1].shown
"""What both programs print."""


@pytest.fixture(scope="module")
def wallet(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Stack]:
    data = tmp_path_factory.mktemp("generated") / "wallet"
    stack = Stack(data, EWALLET_PARTITIONS="2", EWALLET_AUTH="1")
    try:
        yield stack.start()
        stack.stop()
    finally:
        stack.end()


def paste(language: str, folder: Path, url: str, key: str) -> Terminal:
    """Run the guide's commands on a clean copy of an example, and check the last one's output."""
    generated = shutil.ignore_patterns("wallet", "target")
    shutil.copytree(ROOT / "examples" / language, folder / "examples" / language, ignore=generated)
    terminal = Terminal(folder, url, EWALLET_KEY=key)
    outputs = [output_of(terminal, command) for command in COMMANDS[language]]
    assert OUTPUT in outputs[-1]
    return terminal


def output_of(terminal: Terminal, command: Example) -> str:
    ended = terminal.shell(command.code)
    assert ended.returncode == 0, f"{command.code}printed:\n{ended.stdout}{ended.stderr}"
    assert command.agrees_with(ended.stdout), ended.stdout
    return ended.stdout


@pytest.mark.external
@pytest.mark.server
@pytest.mark.parametrize("language", PROGRAMS)
async def test_a_generated_client_pays_once_however_often_it_retries(
    language: str, wallet: Stack, tmp_path: Path
) -> None:
    scopes = [f"--scope={scope}" for scope in Scope]
    key = ewallet("keys", "create", language, f"--data-dir={wallet.data}", *scopes).strip()
    async with run_gateway(wallet) as gateway:
        terminal = await asyncio.to_thread(paste, language, tmp_path / "1", gateway.url, key)
        assert gateway.transfer_statuses >= {202, 504}

        gateway.start_over(Fault.KEY_EXPIRED)  # a new run can't know what the last one did
        ended = await asyncio.to_thread(terminal.shell, COMMANDS[language][-1].code)
        assert "the outcome is unknown" in ended.stdout + ended.stderr
    await asyncio.to_thread(paste, language, tmp_path / "2", wallet.url, key)


@pytest.mark.parametrize("language", PROGRAMS)
def test_the_guide_quotes_the_program(language: str) -> None:
    program = (ROOT / "examples" / language / PROGRAMS[language]).read_text()
    quotes = re.findall(rf"(?ms)^```{language}\n(.*?)^```", GUIDE.read_text())
    assert quotes
    for quote in quotes:
        assert " ".join(quote.split()) in " ".join(program.split())
