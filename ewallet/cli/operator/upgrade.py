"""`ewallet upgrade`: show how far a rolling upgrade is, and finalize it."""

import asyncio
import secrets
from collections.abc import Collection
from typing import Final, Unpack

import click

from contracts.versions import RELEASE
from ewallet.cli.operator.connection import (
    NatsOptions,
    connected,
    environment_of,
    nats_options,
    run_command,
)
from ewallet.cli.options import setting
from ewallet.cli.tables import render_table
from ewallet.nats.permissions import Role
from infra.broker.nats.transient_streams import convert_streams, unconverted_streams
from infra.broker.slot_map import raise_cluster_version, read_cluster_version, read_slot_map
from infra.runtime.census import Census, Process, take_census
from infra.runtime.cluster_version import REFRESH_S, upgrade_obstacles
from infra.runtime.process import FatalError
from writer.config import WriterSettings

_MONITOR_URL: Final = setting(
    "--nats-monitor-url",
    default=WriterSettings.nats_monitor_url,
    help="Monitoring addresses of all NATS servers: http://host:port,…",
)
_HEADER: Final = ("process", "address", "release", "state")


class _Servers(NatsOptions):
    nats_monitor_url: str


@click.group()
def upgrade() -> None:
    """Check and finalize a cluster's rolling upgrade.

    Until it is finalized, the new release writes only what the previous one reads, and you can roll
    back. A new wallet, `ewallet up`, and a cluster that skips a release don't need this.
    """


@upgrade.command("status")
@nats_options
@_MONITOR_URL
def show_status(**servers: Unpack[_Servers]) -> None:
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
def finalize(gone: tuple[str, ...], **servers: Unpack[_Servers]) -> None:
    """Turn this release's new features on. Afterwards, only a restore rolls it back.

    Exits with 78, and changes nothing, while a process or a NATS configuration of another release
    is in use. If it is interrupted, run it again.
    """
    run_command(_finalize(gone, servers))


async def _show_status(servers: _Servers) -> None:
    name = _connection_name()
    async with connected(name, servers) as broker:
        active = await read_cluster_version(broker)
        click.echo(f"cluster version {active}\n")  # deploy/rolling-restart.sh reads this line
        census = await _census(name, servers)
        slots = await read_slot_map(broker)
        unconverted = await unconverted_streams(broker, slots.partition_count)
    rows = [_row(each) for each in census.processes]
    click.echo(render_table(_HEADER, rows) + "\n")
    if obstacles := upgrade_obstacles(census, active):
        click.echo("\n".join(obstacles))
    elif active < RELEASE:
        click.echo(f"Everything runs {RELEASE}. To turn it on, run `ewallet upgrade finalize`.")
    elif unconverted:
        click.echo(
            f"Finalizing was interrupted, and these streams are still replicated in memory:"
            f" {', '.join(unconverted)}. Run `ewallet upgrade finalize` again."
        )
    else:
        click.echo("No upgrade is under way.")


async def _finalize(gone: Collection[str], servers: _Servers) -> None:
    name = _connection_name()
    async with connected(name, servers) as broker:
        partition_count = (await read_slot_map(broker)).partition_count
        active = await read_cluster_version(broker)
        if active == RELEASE and not await unconverted_streams(broker, partition_count):
            click.echo(f"The cluster version is {RELEASE} already.")
            return
        census = await _census(name, servers)
        if obstacles := upgrade_obstacles(census, active, gone):
            raise FatalError(
                "\n".join([f"The upgrade to {RELEASE} was not finalized.", *obstacles])
            )
        await raise_cluster_version(broker)
        await convert_streams(broker, partition_count)
    click.echo(f"The cluster version is {RELEASE}. Services notice it in about {REFRESH_S:.0f} s.")


def _connection_name() -> str:
    return f"upgrade-{secrets.token_hex(6)}"


async def _census(own_name: str, servers: _Servers) -> Census:
    """Take a census of the cluster to which this command is connected.

    Raise FatalError if a NATS server is not named or doesn't respond.
    """
    monitor_urls = environment_of(Role.WRITER, servers)["EWALLET_NATS_MONITOR_URL"]
    return await asyncio.to_thread(take_census, monitor_urls, own_name)


def _row(process: Process) -> tuple[str, ...]:
    state = "silent" if process.is_silent else "connected"
    return process.name, process.address, process.release, state
