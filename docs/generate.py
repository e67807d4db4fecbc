"""Write the pages of docs/reference from the code: `make docs`.

A test compares the committed pages with what this program writes.
"""

from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

import click

from contracts.coordination import COORDINATION_NAMES, Coordination
from ewallet.cli.main import COMMANDS, main
from infra.runtime.settings import JournalSettings, settings_of
from proxy.config import ProxySettings, TokenSettings
from proxy.problems import ALL_KINDS
from writer.config import WriterSettings

FOLDER: Final = Path(__file__).parent / "reference"

ERRORS: Final = """\
# Error codes

Every request that does not succeed gets a problem document (RFC 9457) with a stable `code`. This
page is made from `proxy/problems.py` by `make docs`.

"""
SERVICES: Final = {
    "proxy": (ProxySettings, TokenSettings),
    "writer": (WriterSettings,),
    "reader": (JournalSettings,),
}
SETTINGS: Final = """\
# Settings

Each setting is a variable of the environment. Services take all settings from there. For the other
commands it is also an option: `EWALLET_HTTP_PORT` is `--http-port`. This page is made from the code
by `make docs`.

"""


def errors_page() -> str:
    """Return the page of error codes, in the order of their statuses."""
    rows = [
        (f"`{kind.code}`", str(kind.status), kind.detail)
        for kind in sorted(ALL_KINDS, key=lambda kind: kind.status)
    ]
    return ERRORS + table(("code", "status", "means"), rows)


def settings_page() -> str:
    """Return the page of settings, in alphabetical order."""
    found: dict[str, tuple[object, str, list[str]]] = {}
    for command, variable, default, means in [*_of_services(), *_of_options()]:
        found.setdefault(variable, (default, means, []))[2].append(command)
    rows = [
        (f"`{variable}`", _shown(default), means, ", ".join(dict.fromkeys(commands)))
        for variable, (default, means, commands) in sorted(found.items())
    ]
    return SETTINGS + table(("variable", "default", "means", "commands"), rows)


def _of_services() -> Iterator[tuple[str, str, object, str]]:
    """Yield the service, variable, default and meaning of each setting."""
    for service, kinds in SERVICES.items():
        for kind in kinds:
            for field, setting in settings_of(kind):
                yield service, setting.variable, field.default, setting.means


def _of_options() -> Iterator[tuple[str, str, object, str]]:
    """Yield the same for the options of commands."""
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


def _shown(default: object) -> str:
    if isinstance(default, Coordination):
        default = COORDINATION_NAMES[default]
    return f"`{default}`" if default and isinstance(default, str | int | float | Path) else ""


def table(head: Iterable[str], rows: Iterable[Iterable[str]]) -> str:
    """Return a table in Markdown."""
    titles = list(head)
    lines = [titles, ["---"] * len(titles), *rows]
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


PAGES: Final = {"errors.md": errors_page, "settings.md": settings_page}


if __name__ == "__main__":
    for name, page in PAGES.items():
        (FOLDER / name).write_text(page(), encoding="utf-8")
