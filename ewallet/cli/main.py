"""The `ewallet` command.

Subcommands are imported lazily, so `ewallet up` does not load the HTTP client and `ewallet balance`
does not load the supervisor.
"""

import atexit
import gc
from importlib import import_module
from typing import Final

import click

COMMANDS: Final = {
    "up": "ewallet.cli.operator.up",
    "proxy": "ewallet.cli.operator.roles",
    "writer": "ewallet.cli.operator.roles",
    "reader": "ewallet.cli.operator.roles",
    "accounts": "ewallet.cli.accounts",
    "assets": "ewallet.cli.assets",
    "transfer": "ewallet.cli.transfers",
    "transfers": "ewallet.cli.transfers",
    "transaction": "ewallet.cli.transfers",
    "holds": "ewallet.cli.holds",
    "balance": "ewallet.cli.queries",
    "entries": "ewallet.cli.queries",
    "statement": "ewallet.cli.queries",
    "totals": "ewallet.cli.queries",
    "follow": "ewallet.cli.events.follow",
    "webhooks": "ewallet.cli.events.webhooks",
    "sql": "ewallet.cli.operator.sql",
    "export": "ewallet.cli.operator.export",
    "status": "ewallet.cli.status",
    "keys": "ewallet.cli.operator.keys",
    "backup": "ewallet.cli.operator.backup",
    "restore": "ewallet.cli.operator.backup",
    "split": "ewallet.cli.operator.split",
    "verify": "ewallet.cli.operator.audit",
    "checkpoint": "ewallet.cli.operator.audit",
    "replay": "ewallet.cli.operator.audit",
    "cluster-config": "ewallet.cli.operator.cluster_config",
}
"""Each subcommand and its module. The function there has the same name, with `_` for `-`."""

# Python would search all modules for reference cycles when it exits: a fifth of a short command.
atexit.register(gc.freeze)


class LazyGroup(click.Group):
    """A group whose subcommands come from COMMANDS."""

    def list_commands(self, ctx: click.Context) -> list[str]:  # noqa: ARG002 - click's signature
        """Return the names in the order of the help page."""
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:  # noqa: ARG002
        """Return the subcommand, or None for an unknown name."""
        if cmd_name not in COMMANDS:
            return None
        name = cmd_name.replace("-", "_")
        command: click.Command = getattr(import_module(COMMANDS[cmd_name]), name)
        return command


@click.group(cls=LazyGroup, context_settings={"help_option_names": ["-h", "--help"]})
@click.version_option(package_name="ewallet")
def main() -> None:
    """Run an e-wallet on this machine, or use one.

    Options whose help names an env var are also settings: --http-port is EWALLET_HTTP_PORT.
    """
