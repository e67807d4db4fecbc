"""Generate the pages on errors, settings and journals in docs/reference from the code: `make docs`.

A test checks that the committed pages are up to date.
"""

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

import click

from contracts.coordination import COORDINATION_NAMES, Coordination
from docs.journal_format import journal_format_page
from ewallet.cli.main import COMMANDS, main
from infra.runtime.settings import JournalSettings, settings_of
from proxy.config import ProxySettings, TokenSettings
from proxy.problems import ALL_KINDS
from writer.config import WriterSettings

FOLDER: Final = Path(__file__).parent / "reference"

ERRORS: Final = """\
# Error codes

Every unsuccessful request gets a problem document (RFC 9457) with a stable `code`. This
page is generated from `proxy/problems.py` by `make docs`.

"""
SERVICES: Final = {
    "proxy": (ProxySettings, TokenSettings),
    "writer": (WriterSettings,),
    "reader": (JournalSettings,),
}
SETTINGS: Final = """\
# Settings

Services are configured only through environment variables. Other commands also accept each setting
as an option: `EWALLET_HTTP_PORT` is `--http-port`. This page is generated from the code
by `make docs`. Buckets use the standard [`AWS_*` variables](../operate/object-storage.md#settings).

"""


def errors_page() -> str:
    """Return the page of error codes, ordered by HTTP status."""
    rows = [
        (f"`{kind.code}`", str(kind.status), kind.detail)
        for kind in sorted(ALL_KINDS, key=lambda kind: kind.status)
    ]
    return ERRORS + table(("code", "status", "description"), rows)


def settings_page() -> str:
    """Return the page of settings, in alphabetical order."""
    found: dict[str, tuple[object, str, list[str]]] = {}
    for command, variable, default, description in [*_service_settings(), *_command_options()]:
        found.setdefault(variable, (default, description, []))[2].append(command)
    rows = [
        (f"`{variable}`", _format_default(default), description, ", ".join(dict.fromkeys(commands)))
        for variable, (default, description, commands) in sorted(found.items())
    ]
    return SETTINGS + table(("variable", "default", "description", "commands"), rows)


def _service_settings() -> Iterator[tuple[str, str, object, str]]:
    """Yield the service, variable, default and description of each setting."""
    for service, kinds in SERVICES.items():
        for kind in kinds:
            for field, setting in settings_of(kind):
                yield service, setting.variable, field.default, setting.description


def _command_options() -> Iterator[tuple[str, str, object, str]]:
    """Yield the command, variable, default and help text of each option with a variable."""
    context = click.Context(main)
    for name in COMMANDS:
        command = main.get_command(context, name)
        assert command is not None, name
        parts = command.commands.values() if isinstance(command, click.Group) else [command]
        for part in parts:
            for option in part.params:
                if isinstance(option, click.Option) and option.envvar:
                    default = option.to_info_dict()["default"]
                    yield name, str(option.envvar), default, option.help or ""


def _format_default(default: object) -> str:
    if isinstance(default, Coordination):
        default = COORDINATION_NAMES[default]
    return f"`{default}`" if default and isinstance(default, str | int | float | Path) else ""


def table(head: Iterable[str], rows: Iterable[Iterable[str]]) -> str:
    """Return a Markdown table."""
    titles = list(head)
    lines = [titles, ["---"] * len(titles), *rows]
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


PAGES: Final = {
    "errors.md": errors_page,
    "journal-format.md": journal_format_page,
    "settings.md": settings_page,
}


if __name__ == "__main__":
    for name, page in PAGES.items():
        (FOLDER / name).write_text(page(), encoding="utf-8")
