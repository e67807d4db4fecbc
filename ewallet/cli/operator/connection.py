"""Options and connections for subcommands that talk to NATS directly.

Most of them use the writer role's password.
"""

import logging
import os
import sys
from collections.abc import AsyncIterator, Coroutine, Mapping
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any, Final, NoReturn, TypedDict

import click
import uvloop

from contracts.chain import UnsupportedFormatError
from ewallet.cli.options import Function, setting
from ewallet.host.data_folder import DataFolder
from ewallet.nats.configuration import read_urls
from ewallet.nats.permissions import Role
from infra.broker.nats.broker import NatsBroker
from infra.broker.nats.retrying_broker import RetryingBroker
from infra.broker.port import (
    BrokerError,
    FatalBrokerError,
    NoResponseError,
    is_self_healing,
)
from infra.runtime.connection import connect as connect_to
from infra.runtime.process import FatalError
from infra.runtime.settings import ServerSettings, read_settings
from infra.storage.checked_file import CorruptFileError
from infra.storage.paths import exists, is_transient
from infra.storage.s3_retries import long_retries

_DATA_DIR: Final = Path(".ewallet")
_OUTAGE_S_MAX: Final = 30.0
"""How long a request waits for a reconnect or an election. NATS drops a client that stalls for 6 s,
and takes up to 9 s to replace a lost leader.
"""


class NatsOptions(TypedDict):
    """The values of `nats_options`."""

    data_dir: Path
    nats_url: str | None
    nats_password_file: str | None
    nats_ca_file: str | None


def nats_options(command: Function) -> Function:
    """Add the options that locate the NATS servers."""
    add_data_dir = setting(
        "--data-dir",
        type=click.Path(path_type=Path, readable=False),  # click's error would name no remedy
        default=_DATA_DIR,
        help="The data folder of an embedded wallet.",
    )
    add_url = setting("--nats-url", help="External NATS servers: nats://host:port,…")
    add_password = setting("--nats-password-file", help="File with the password for --nats-url.")
    add_ca_file = setting("--nats-ca-file", help="CA certificates (PEM) to trust for tls://.")
    return add_data_dir(add_url(add_password(add_ca_file(command))))


def environment_of(role: Role, options: Mapping[str, object]) -> dict[str, str]:
    """Return a service's environment, with `options` added as EWALLET_* variables.

    Without a NATS URL, use the embedded wallet in the data folder. Raise click.UsageError if there
    is none.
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
    except PermissionError as error:
        raise click.UsageError(
            f"{folder.nats_configuration} can't be read. Run this command as the owner of {root}."
        ) from error
    except (OSError, ValueError, KeyError) as error:
        if is_transient(error):
            raise click.ClickException(f"{root} can't be read: {error}") from error
        raise click.UsageError(
            f"No NATS servers are named, and no embedded wallet runs on {root}: set"
            " EWALLET_NATS_URL, or start a wallet with `ewallet up`"
        ) from error
    return folder.with_backup(environment) | {
        "EWALLET_NATS_URL": nats_url,
        "EWALLET_NATS_PASSWORD_FILE": "",
        "EWALLET_NATS_CA_FILE": "",
        "EWALLET_NATS_MONITOR_URL": monitor_url,
        "EWALLET_PARTITIONS": str(folder.partitions),
    }


def marks_folder(servers: NatsOptions) -> Path | None:
    """Return the data folder whose high-water marks the journals must reach.

    The default folder is ignored with external servers, because it belongs to another wallet.
    """
    data_dir = servers["data_dir"]
    return None if servers["nats_url"] and data_dir == _DATA_DIR else data_dir.expanduser()


def has_promise(servers: NatsOptions) -> bool:
    """Return whether an embedded wallet's backup may claim to have all that the wallet has shown.

    That still holds in a start without waiting, until it has reached the location to withdraw it.
    """
    folder = DataFolder(servers["data_dir"].expanduser())
    return not servers["nats_url"] and exists(folder.backup_promise)


@asynccontextmanager
async def connected(
    name: str,
    servers: Mapping[str, object],
    role: Role = Role.WRITER,
    *,
    replicas: int = 1,
    inbox: str | None = None,
) -> AsyncIterator[NatsBroker]:
    """Yield a connection with a role's permissions, to external servers or the embedded wallet.

    `servers` are options for `environment_of`. Most commands need the writer role: no other may
    change the API keys or read the coordinator's journal.
    """
    settings = read_settings(ServerSettings, environment_of(role, servers))
    broker = await connect_to(
        settings,
        name=name,
        role=role.value,
        reconnect_timeout_s=_OUTAGE_S_MAX,
        kind=RetryingBroker,
        distance=None,  # a move to a nearer server would only interrupt a command
        replicas=replicas,
        inbox=inbox,
    )
    try:
        yield broker
    finally:
        await broker.close()


def run_command[T](work: Coroutine[Any, Any, T], remedy: str = "") -> T:
    """Return the result of a coroutine. On an expected error, print its message and exit.

    `remedy` follows the message of an error of NATS or a disk.
    """
    handler = logging.StreamHandler(sys.stderr)
    handler.addFilter(lambda record: not is_self_healing(record))
    logging.basicConfig(handlers=[handler], level=logging.WARNING, format="%(message)s")
    try:
        return uvloop.run(_with_long_retries(work))
    except (FatalError, FatalBrokerError, UnsupportedFormatError) as error:
        exit_fatal(str(error))
    except BrokenPipeError:  # click ends quietly
        raise
    except NoResponseError as error:
        advice = "Check that NATS and a writer run, and that the password suits this command."
        click.echo(f"ewallet: {error}. {advice}", err=True)
        sys.exit(1)
    except (BrokerError, CorruptFileError, OSError) as error:
        click.echo(f"ewallet: {error}. {remedy}" if remedy else f"ewallet: {error}", err=True)
        sys.exit(1)


async def _with_long_retries[T](work: Coroutine[Any, Any, T]) -> T:
    """Outlast a bucket's passing faults. The retries end before the loop awaits its threads."""
    with long_retries():
        return await work


def exit_fatal(why: str) -> NoReturn:
    """Exit with EX_CONFIG, for an error that retrying would not fix."""
    click.echo(f"ewallet: {why}", err=True)
    sys.exit(os.EX_CONFIG)
