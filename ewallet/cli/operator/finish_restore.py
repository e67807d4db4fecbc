"""`ewallet keep-restore` and `ewallet finish-restore`, the steps that follow a restore."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Unpack

import click

from backup.service import finish
from ewallet.cli.operator.connection import NatsOptions, environment_of, nats_options, run_command
from ewallet.cli.operator.history import connected_even_if_stopped, show_copying
from ewallet.nats.permissions import Role
from infra.broker.port import Broker
from infra.broker.slot_map import read_slot_map
from infra.runtime.settings import ServerSettings, read_settings

_force = click.option(
    "--force",
    "is_forced",
    is_flag=True,
    help="Go on although the old wallet has run since the restore, or can't be retired.",
)


@click.command()
@_force
@nats_options
def keep_restore(*, is_forced: bool, **servers: Unpack[NatsOptions]) -> None:
    """Let a rehearsal's copy accept writes, and retire the old wallet.

    A restore that does not take over the old wallet's location is a rehearsal, and rejects every
    write. To keep it as your wallet, stop the old one, and run this beside the new one. Then repeat
    the writes that the restore has lost, and run `ewallet finish-restore`.
    """

    async def run() -> str:
        async with _restored_wallet("keep-restore", servers) as (broker, secret):
            return await finish.keep_restore(broker, secret, is_forced=is_forced)

    show_copying()
    click.echo(run_command(run()))


@click.command()
@_force
@nats_options
def finish_restore(*, is_forced: bool, **servers: Unpack[NatsOptions]) -> None:
    """Admit tokens to a restored wallet.

    Run it beside the new wallet, once you have repeated the writes that the restore has lost. It
    also keeps a rehearsal's copy, as `ewallet keep-restore` does, which retires the old wallet.
    """

    async def run() -> str:
        async with _restored_wallet("finish-restore", servers) as (broker, secret):
            return await finish.finish_restore(broker, secret, is_forced=is_forced)

    show_copying()
    click.echo(run_command(run()))


@asynccontextmanager
async def _restored_wallet(name: str, servers: NatsOptions) -> AsyncIterator[tuple[Broker, str]]:
    """Yield a connection to the wallet, and its backup's secret."""
    async with connected_even_if_stopped(name, servers) as broker:
        settings = read_settings(ServerSettings, environment_of(Role.WRITER, servers))
        _, secret = settings.required_backup()
        await read_slot_map(broker)  # it fails during a restore
        yield broker, secret
