"""`ewallet proxy`, `writer`, `reader`: one service in this process.

A service has its settings in variables of the environment. Without EWALLET_NATS_URL it joins the
embedded wallet that runs on the data folder.
"""

import os
import sys
from typing import NoReturn

import click

from ewallet.cli.operator.connection import environment_of
from ewallet.nats.permissions import Role


@click.command()
def proxy() -> None:
    """Run one proxy. Its settings are in docs/reference/settings.md."""
    _become(Role.PROXY)


@click.command()
def writer() -> None:
    """Run one writer. Its settings are in docs/reference/settings.md."""
    _become(Role.WRITER)


@click.command()
def reader() -> None:
    """Run one reader. Its settings are in docs/reference/settings.md."""
    _become(Role.READER)


def _become(role: Role) -> NoReturn:
    """Replace this process by the service of a role."""
    environment = environment_of(role, {})
    sys.stdout.flush()
    command = [sys.executable, "-P", "-m", role.value]
    os.execve(sys.executable, command, environment)  # noqa: S606 - no shell is wanted
