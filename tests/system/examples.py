"""Extracts the examples from a page, and runs them as a reader who pastes them would.

The language of a fenced block says what it is:

- `sh`: commands. A `json` block directly after it is the output of the last one.
- `console`: commands after `$ `, each followed by its output, if that is shown.
- `python`: statements. The blocks of a page share their variables.
- `sql`: a query for `ewallet sql`.
- `typescript` and `javascript` are left to tests/typescript, and `go` and `java` to tests/go_java.
  Other `json` and `text` are not run.
"""

import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import chdir, suppress
from dataclasses import dataclass
from pathlib import Path
from threading import Timer
from typing import Any, Final

from tests.system.commands import COMMAND_S_MAX, environment

ROOT: Final = Path(__file__).parents[2]
SHOWN_AT: Final = "127.0.0.1:8080"

_BLOCK: Final = re.compile(r"(?ms)^```(\w*)\n(.*?)^```\n(?:\n```json\n(.*?)^```\n)?")
_COMMAND: Final = r".*<<'EOF'\n(?s:.*?)\nEOF\n|.+\n(?:(?: .*|[]}]')\n)*"
"""A line with its here-document, or with the lines that are indented or close its JSON."""
_VARYING: Final = re.compile(r"\d{4}-\d\d-\d\dT[\d:.]+Z|\d+ +[0-9a-f]{64}|\d+ events")
"""Timestamps, and the tips and lengths of journals, which include the ticks of the clock."""


@dataclass(frozen=True)
class Example:
    """One shell command, or one block of Python."""

    code: str
    shown: str = ""
    """Its output on the page, in which … stands for any text."""
    is_python: bool = False

    def agrees_with(self, output: str) -> bool:
        """Return whether this is the shown output, apart from spacing and what always varies."""
        parts = _normalised(self.shown or "…").split("…")
        return bool(re.fullmatch(".*".join(map(re.escape, parts)), _normalised(output)))


def _normalised(text: str) -> str:
    return "".join(_VARYING.sub("?", text).split())


def blocks_of(page: Path) -> Iterator[list[Example]]:
    """Yield the examples of each block that can be run, in order."""
    for language, code, response in _BLOCK.findall(page.read_text()):
        match language:
            case "sh":
                *commands, last = re.findall(_COMMAND, code)
                yield [*map(Example, commands), Example(last, response)]
            case "console":
                pairs = re.findall(rf"\$ ({_COMMAND})((?:(?!\$ ).*\n)*)", code)
                yield [Example(command, shown.strip()) for command, shown in pairs]
            case "python":
                yield [Example(code, is_python=True)]
            case "sql":
                yield [Example(f'.venv/bin/ewallet sql --backup "$BACKUP" "{code}"')]
            case _:
                known = {"typescript", "javascript", "go", "java", "json", "text"}
                assert language in known, f"{page.name}: name the language of this block:\n{code}"


class _Interrupt(Exception):
    """Ends an endless example, like Ctrl-C."""


class Terminal:
    """A shell and a Python prompt, in a folder that looks like the repository's root."""

    def __init__(self, folder: Path, url: str, **settings: str) -> None:
        self._folder = folder
        self._address = url.removeprefix("http://")
        self._environment = environment(EWALLET_URL=url, CURL_HOME=str(folder), **settings)
        self._names: dict[str, Any] = {}
        (folder / ".venv").symlink_to(sys.prefix)
        (folder / ".curlrc").write_text("silent\nshow-error\nfail-with-body\n")
        (folder / ".variables").touch()

    def shell(self, command: str) -> subprocess.CompletedProcess[str]:
        """Run a command, and keep the variables that it sets. An HTTP error makes curl fail."""
        code = command.replace(SHOWN_AT, self._address)
        script = f". ./.variables\nset -ae -o pipefail\n{code}\nexport -p > .variables"
        return subprocess.run(
            ["bash", "-c", script],
            cwd=self._folder,
            env=self._environment,
            capture_output=True,
            text=True,
            timeout=COMMAND_S_MAX,
            check=False,
        )

    def shell_until(self, command: str, word: str) -> str:
        """Run an endless command until it prints a word, and return that line."""
        with subprocess.Popen(
            ["bash", "-c", f"exec {command}"],
            cwd=self._folder,
            env=self._environment,
            stdout=subprocess.PIPE,
            text=True,
        ) as process:
            assert process.stdout is not None
            hang_guard = Timer(COMMAND_S_MAX, process.kill)
            hang_guard.start()
            line = next((line for line in process.stdout if word in line), "")
            hang_guard.cancel()
            process.kill()
        assert line, f"{command} ended without printing {word}"
        return line

    def python(self, code: str, until: str | None = None) -> str:
        """Run statements, at most until they print the value `until`, and return their output."""
        lines = []

        def record(*values: object) -> None:
            lines.append(" ".join(map(str, values)) + "\n")
            if until is not None and until in values:
                raise _Interrupt

        self._names["print"] = record
        with chdir(self._folder), suppress(_Interrupt):
            exec(code.replace(SHOWN_AT, self._address), self._names)  # noqa: S102 - our own pages
        return "".join(lines)
