"""`ewallet upgrade`: show how far a rolling upgrade is, and finalize it."""

import asyncio
import secrets
from collections.abc import Collection, Iterator, Mapping
from typing import Any, Final

import click

from contracts.versions import RELEASE, UNRECORDED
from ewallet.cli.operator.connection import connected, environment_of, nats_options, run_command
from ewallet.cli.options import setting
from ewallet.cli.tables import render_table
from ewallet.nats.census import Census, Process, take_census
from ewallet.nats.permissions import Role
from infra.broker.slot_map import raise_cluster_version, read_cluster_version
from infra.runtime.cluster_version import REFRESH_S
from infra.runtime.process import FatalError
from writer.config import WriterSettings

_MONITOR_URL: Final = setting(
    "--nats-monitor-url",
    default=WriterSettings.nats_monitor_url,
    help="Monitoring addresses of all NATS servers: http://host:port,…",
)
_HEADER: Final = ("process", "address", "release", "state")


@click.group()
def upgrade() -> None:
    """Check and finalize a cluster's rolling upgrade.

    Until it is finalized, the new release writes only what the previous one reads, and you can roll
    back. A new wallet and `ewallet up` don't need this.
    """


@upgrade.command("status")
@nats_options
@_MONITOR_URL
def show_status(**servers: Any) -> None:
    """Show the cluster version, each process's release, and what is left to do."""
    run_command(_show_status(servers))


@upgrade.command()
@click.option(
    "--gone",
    metavar="PROCESS",
    multiple=True,
    help="A silent process that you know has ended. Repeat the option for several.",
)
@nats_options
@_MONITOR_URL
def finalize(gone: tuple[str, ...], **servers: Any) -> None:
    """Turn this release's new features on. Afterwards, only a restore rolls it back.

    Exits with 78, and changes nothing, while a process or a NATS configuration of another release
    is in use.
    """
    run_command(_finalize(gone, servers))


async def _show_status(servers: Mapping[str, Any]) -> None:
    name = _connection_name()
    async with connected(name, servers) as broker:
        active = await read_cluster_version(broker)
        click.echo(f"cluster version {active}\n")  # deploy/rolling-restart.sh reads this line
        census = await _census(name, servers)
    rows = [_row(each) for each in census.processes if each.name != name]
    click.echo(render_table(_HEADER, rows) + "\n")
    if obstacles := list(_obstacles(census)):
        click.echo("\n".join(obstacles))
    elif active < RELEASE:
        click.echo(f"Everything runs {RELEASE}. To turn it on, run `ewallet upgrade finalize`.")
    else:
        click.echo("No upgrade is under way.")


async def _finalize(gone: Collection[str], servers: Mapping[str, Any]) -> None:
    name = _connection_name()
    async with connected(name, servers) as broker:
        if await read_cluster_version(broker) == RELEASE:
            click.echo(f"The cluster version is {RELEASE} already.")
            return
        if obstacles := list(_obstacles(await _census(name, servers), gone)):
            raise FatalError(
                "\n".join([f"The upgrade to {RELEASE} was not finalized.", *obstacles])
            )
        await raise_cluster_version(broker)
    click.echo(f"The cluster version is {RELEASE}. Services notice it in about {REFRESH_S:.0f} s.")


def _connection_name() -> str:
    return f"upgrade-{secrets.token_hex(6)}"


async def _census(own_name: str, servers: Mapping[str, Any]) -> Census:
    """Take a census of the cluster to which this command is connected. Raise FatalError."""
    listed = environment_of(Role.WRITER, servers)["EWALLET_NATS_MONITOR_URL"]
    urls = [each.strip().rstrip("/") for each in listed.split(",")]
    census = await asyncio.to_thread(take_census, urls)
    if all(each.name != own_name for each in census.processes):
        raise FatalError(
            f"The NATS servers at {listed} don't list this command's own connection. Set"
            " EWALLET_NATS_MONITOR_URL to the servers of EWALLET_NATS_URL."
        )
    return census


def _obstacles(census: Census, gone: Collection[str] = ()) -> Iterator[str]:
    """Yield a sentence about everything that is not of this release, with what to do."""
    for process in census.processes:
        if process.release == str(RELEASE):
            continue
        found = f"{process.name} at {process.address} runs {_release_of(process)}"
        if not process.is_silent:
            yield f"{found}. Replace it with {RELEASE}, or stop it."
        elif process.name not in gone:
            yield (
                f"{found}, and stopped responding without exiting. Make sure that it has ended,"
                f" and then finalize with --gone {process.name}."
            )
    for server in census.outdated_servers:
        yield (
            f"The NATS server {server} lacks the configuration of {RELEASE}. Generate it with"
            " `ewallet cluster-config`, and restart the server."
        )


def _row(process: Process) -> tuple[str, ...]:
    state = "silent" if process.is_silent else "connected"
    return process.name, process.address, _release_of(process), state


def _release_of(process: Process) -> str:
    return process.release or f"{UNRECORDED} or older"
