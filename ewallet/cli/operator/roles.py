"""`ewallet proxy`, `writer` and `reader`: run one service in this process.

Services are configured through environment variables. Without EWALLET_NATS_URL, a service joins the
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
    _exec_service(Role.PROXY)


@click.command()
def writer() -> None:
    """Run one writer. Its settings are in docs/reference/settings.md."""
    _exec_service(Role.WRITER)


@click.command()
def reader() -> None:
    """Run one reader. Its settings are in docs/reference/settings.md."""
    _exec_service(Role.READER)


def _exec_service(role: Role) -> NoReturn:
    """Replace this process with the role's service."""
    environment = environment_of(role, {})
    sys.stdout.flush()
    command = [sys.executable, "-P", "-m", role.value]
    os.execve(sys.executable, command, environment)  # noqa: S606 - no shell is wanted
