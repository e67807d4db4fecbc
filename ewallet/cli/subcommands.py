"""The subcommands. Each is imported only when it runs, and `ewallet --help` imports none."""

import gc
import os
import sys
from importlib import import_module
from typing import Final, NamedTuple

import click


class Subcommand(NamedTuple):
    """Where a subcommand is defined, and how the help page lists it."""

    module: str
    """Relative to this package. Its function has the subcommand's name, with `_` for `-`."""
    summary: str
    """The first sentence of that function's docstring. A test compares the two."""


SECTIONS: Final = {
    "To get started": {
        "up": Subcommand("operator.up", "Run the whole wallet on this machine until Ctrl-C."),
        "status": Subcommand(
            "status",
            "Show the writer and the readers of each partition, and which group serves it.",
        ),
    },
    "For application developers": {
        "accounts": Subcommand("accounts", "Open, list, change and watch accounts."),
        "assets": Subcommand("assets", "Define and list custom assets, such as points."),
        "transfer": Subcommand("transfers", "Move money from account FROM to account TO."),
        "transaction": Subcommand(
            "transfers", "Make several transfers atomically: all of them, or none."
        ),
        "holds": Subcommand("holds", "Place, void and show holds."),
        "balance": Subcommand("queries", "Show an account's balance, now or at a point in time."),
        "entries": Subcommand("queries", "Show an account's statement, by default newest first."),
        "rejections": Subcommand(
            "queries", "Show an account's rejected payments and holds, newest first."
        ),
        "account-changes": Subcommand(
            "queries", "Show the changes of an account's settings, newest first."
        ),
        "statement": Subcommand(
            "statement", "Print a statement as CSV, with its opening and closing balance."
        ),
        "transfers": Subcommand("transfers", "Show recorded transfers."),
        "follow": Subcommand("events.follow", "Print every event as a line of JSON."),
        "webhooks": Subcommand(
            "events.webhooks", "POST every event to URL, signed according to Standard Webhooks."
        ),
        "cursor": Subcommand(
            "events.cursor_commands", "Prepare the cursor file of `webhooks` or `follow`."
        ),
    },
    "For analysts and auditors": {
        "totals": Subcommand("queries", "Show the sums of all balances, and the money in transit."),
        "trial-balance": Subcommand(
            "operator.trial_balance", "Show the trial balance of a period."
        ),
        "sql": Subcommand("operator.sql", "Run an SQL QUERY."),
        "export": Subcommand("operator.export", "Write the wallet's tables to FOLDER as Parquet."),
        "verify": Subcommand(
            "operator.audit",
            "Check the hash chains, and replay every event against the money rules.",
        ),
        "checkpoint": Subcommand(
            "operator.audit", "Print a few lines that commit to the whole history so far."
        ),
        "replay": Subcommand(
            "operator.audit", "Recompute all balances at a point in time from the journals."
        ),
    },
    "For operators": {
        "keys": Subcommand("operator.keys", "Create, list and revoke API keys."),
        "backup": Subcommand(
            "operator.backup",
            "Run the backup service, inspect a backup, start it afresh, or export it as a file.",
        ),
        "restore": Subcommand(
            "operator.restore.command",
            "Restore a wallet from SOURCE, whole or up to a point in time.",
        ),
        "keep-restore": Subcommand(
            "operator.finish_restore",
            "Let a rehearsal's copy accept writes, and retire the old wallet.",
        ),
        "finish-restore": Subcommand(
            "operator.finish_restore", "Admit tokens to a restored wallet."
        ),
        "split": Subcommand("operator.split", "Grow a stopped wallet to more partitions."),
        "upgrade": Subcommand(
            "operator.upgrade", "Check and finalize a cluster's rolling upgrade."
        ),
        "cluster-config": Subcommand(
            "operator.cluster_config", "Write a cluster's passwords and NATS configuration."
        ),
        "watchdog": Subcommand(
            "operator.watchdog", "Run a cluster's NATS server, except while it is sick."
        ),
        "proxy": Subcommand("operator.roles", "Run one proxy."),
        "writer": Subcommand("operator.roles", "Run one writer."),
        "reader": Subcommand("operator.roles", "Run one reader."),
    },
}
"""The subcommands under each heading of the help page."""

COMMANDS: Final = {name: each for section in SECTIONS.values() for name, each in section.items()}


def load(name: str) -> click.Command:
    """Import a subcommand. Raise KeyError for a name that is not in COMMANDS."""
    module = f"{__package__}.{COMMANDS[name].module}"
    if module not in sys.modules:
        _import_quickly(module)
    command: click.Command = getattr(sys.modules[module], name.replace("-", "_"))
    return command


def _import_quickly(module: str) -> None:
    # NumPy would start a spinning thread per core for linear algebra, which no code here uses.
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")
    # Imports create many objects and no garbage, so the collector would search them in vain.
    gc.disable()
    try:
        import_module(module)
    finally:
        gc.freeze()
        gc.enable()
