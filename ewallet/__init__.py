"""The `ewallet` command, and the tools behind it: the embedded wallet, backups, audits and exports.

This package decides no payment. `ewallet up` runs the services as subprocesses, and a command such
as `ewallet transfer` calls their HTTP API like any other client. Only the operator's commands
connect to NATS directly. `audit` restates the money rules, but only to check them.

No part imports a part above it in this list:

    __main__   `python -m ewallet`
    cli/       the subcommands, their options and their output
    embedded/  `ewallet up`, a whole wallet on one machine
    watchdog/  takes a sick NATS server out of its cluster
    audit/     `ewallet verify`
    export/    the history as Parquet files and SQL tables
    restore/   restores and splits
    backup/    the backup service, and the map of all backup code
    history/   reads a wallet's journals for the tools above
    nats/      nats-server's binary and configuration
    host/      the data folder, ports and child processes
"""
