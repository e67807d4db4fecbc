"""Options and connections of subcommands that work on the NATS servers themselves.

Most of them use the writers' password.
"""

import asyncio
import errno
import logging
import os
import select
import sys
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final, NoReturn

import click
import uvloop

from contracts.chain import UnsupportedFormatError
from ewallet.cli.options import Function, setting
from ewallet.embedded.data_folder import DataFolder
from ewallet.nats.configuration import read_urls
from ewallet.nats.permissions import Role
from infra.broker.nats.broker import NatsBroker
from infra.broker.port import Broker, BrokerError, FatalBrokerError, NoResponseError
from infra.runtime.connection import connect as connect_to
from infra.runtime.process import FatalError, run_until
from infra.runtime.settings import JournalSettings, ServerSettings, read_settings

_DATA_DIR: Final = Path(".ewallet")
_STDOUT: Final = 1
_CHECK_S: Final = 0.5
_NICENESS: Final = 10
"""Leaves nine tenths of a busy core to the wallet, should it run on the same machine."""


def names_servers(command: Function) -> Function:
    """Add the options that say where the NATS servers are."""
    add_data_dir = setting(
        "--data-dir",
        type=click.Path(path_type=Path),
        default=_DATA_DIR,
        help="The data folder of an embedded wallet.",
    )
    add_url = setting("--nats-url", help="nats://host:port,… of servers of your own.")
    add_password = setting("--nats-password-file", help="Holds the password for --nats-url.")
    add_ca_file = setting("--nats-ca-file", help="PEM file of the authorities that tls:// trusts.")
    return add_data_dir(add_url(add_password(add_ca_file(command))))


def environment_of(role: Role, options: Mapping[str, Any]) -> dict[str, str]:
    """Return the environment of a service, with some options as EWALLET_* variables.

    If it names no NATS servers, add those of the embedded wallet on the data folder. Raise
    click.UsageError if none runs there.
    """
    given = {f"EWALLET_{name.upper()}": str(each) for name, each in options.items() if each}
    environment = {**os.environ, **given}
    if environment.get("EWALLET_NATS_URL"):
        return environment
    root = Path(environment.get("EWALLET_DATA_DIR") or _DATA_DIR).expanduser().absolute()
    folder = DataFolder(root)
    try:
        text = folder.nats_configuration.read_text(encoding="utf-8")
        nats_url, monitor_url = read_urls(text, role)
    except (OSError, ValueError, KeyError) as fault:
        raise click.UsageError(
            f"No NATS servers are named, and no embedded wallet runs on {root}: set"
            " EWALLET_NATS_URL, or start a wallet with `ewallet up`"
        ) from fault
    return environment | {
        "EWALLET_NATS_URL": nats_url,
        "EWALLET_NATS_PASSWORD_FILE": "",
        "EWALLET_NATS_MONITOR_URL": monitor_url,
        "EWALLET_PARTITIONS": str(folder.partitions),
    }


def marks_folder(servers: Mapping[str, Any]) -> Path | None:
    """Return the data folder whose high-water marks the journals must reach.

    With servers of your own the default folder is not used, because it belongs to another wallet.
    """
    data_dir: Path = servers["data_dir"]
    return None if servers["nats_url"] and data_dir == _DATA_DIR else data_dir.expanduser()


@asynccontextmanager
async def connected(
    name: str, servers: Mapping[str, Any], role: Role = Role.WRITER, **options: Any
) -> AsyncIterator[NatsBroker]:
    """Yield a connection with the rights of a role, and close it.

    The servers are those at a URL, or those of the embedded wallet in a data folder. `options` are
    those of `infra.runtime.connection.connect`. Most commands need the role of a writer: no other one may
    change the list of API keys or read the coordinator's journal.
    """
    settings = read_settings(ServerSettings, environment_of(role, servers))
    broker = await connect_to(settings, name=name, role=role.value, **options)
    try:
        yield broker
    finally:
        await broker.close()


def run_work(work: Coroutine[Any, Any, None]) -> None:
    """Run a command's work. Print a sentence after a fault."""
    logging.basicConfig(stream=sys.stderr, level=logging.WARNING, format="%(message)s")
    try:
        uvloop.run(work)
    except (FatalError, FatalBrokerError, UnsupportedFormatError) as rejection:
        reject(str(rejection))
    except BrokenPipeError:  # click ends quietly
        raise
    except NoResponseError as fault:
        advice = "Check that a writer runs, and that the password is right for this command."
        click.echo(f"ewallet: {fault}. {advice}", err=True)
        sys.exit(1)
    except (BrokerError, OSError) as fault:
        click.echo(f"ewallet: {fault}", err=True)
        sys.exit(1)


def reject(why: str) -> NoReturn:
    """End the command, because trying again would not help."""
    click.echo(f"ewallet: {why}", err=True)
    sys.exit(os.EX_CONFIG)


# --- commands that only read, with the readers' password ---


def reader_settings(servers: Mapping[str, Any]) -> JournalSettings:
    """Return the settings with which a reader of these servers runs."""
    return read_settings(JournalSettings, environment_of(Role.READER, servers))


async def read_as_reader(
    read: Callable[[Broker], Coroutine[Any, Any, None]],
    servers: Mapping[str, Any],
    *,
    name: str,
    go_on: str,
) -> None:
    """Read journals with the readers' password, and with a low priority.

    `name` is the connection's name. `go_on` says what to do after a restart of the wallet.
    """
    os.nice(_NICENESS)
    settings = reader_settings(servers)
    async with connected(name, servers, Role.READER) as broker:
        until_useless = _until_useless(settings, servers, go_on)
        await run_until(asyncio.Event(), until_useless, read(broker))


async def _until_useless(settings: JournalSettings, servers: Mapping[str, Any], go_on: str) -> None:
    """Raise BrokenPipeError after the reader of our output has ended, as `head` does.

    Raise BrokerError when the connection can't come back. Each `ewallet up` starts NATS with
    another port and other passwords.
    """
    output = select.poll()
    output.register(_STDOUT, 0)  # reports only errors
    while True:
        if output.poll(0):
            raise BrokenPipeError(errno.EPIPE, "the output is no longer read")
        if reader_settings(servers) != settings:
            raise BrokerError(f"NATS has another address or password now. {go_on}")
        await asyncio.sleep(_CHECK_S)
