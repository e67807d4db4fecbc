"""`ewallet sql`: questions about accounts, transfers and entries, answered by DuckDB."""

import csv
import sys
from collections.abc import Iterator, Sequence
from datetime import datetime
from decimal import Decimal
from itertools import chain
from pathlib import Path
from typing import Any

import click
import msgspec

from contracts.money import DECIMALS
from ewallet.cli.operator.connecting import (
    marks_folder,
    names_servers,
    read_as_reader,
    reader_settings,
    run_work,
)
from ewallet.cli.options import setting
from ewallet.cli.tables import render_table


@click.command(context_settings={"ignore_unknown_options": True})  # a query may begin with "--"
@click.argument("query")
@click.option(
    "--database",
    type=click.Path(dir_okay=False, path_type=Path),
    help="File for the copy of all events.  [default: sql.duckdb in the data folder]",
)
@click.option("--csv", "as_csv", is_flag=True, help="Print lines of CSV.")
@click.option("--json", "as_json", is_flag=True, help="Print a line of JSON for each row.")
@setting("--partitions", type=click.IntRange(min=1), help="Number of partitions of the wallet.")
@names_servers
def sql(*, query: str, database: Path | None, as_csv: bool, as_json: bool, **servers: Any) -> None:
    """Answer a QUERY in SQL.

    The tables are accounts, transfers and entries. "describe transfers" lists the columns of a
    table. The command first copies new events to a DuckDB file.
    That takes some seconds for each million, and needs only the readers' password.
    """
    try:
        from ewallet.feed import database as copy  # noqa: PLC0415  # DuckDB is optional
    except ModuleNotFoundError as missing:
        raise click.ClickException(
            "This command needs DuckDB. Install it with: pip install duckdb"
        ) from missing
    path = database or servers["data_dir"] / "sql.duckdb"
    partition_count = reader_settings(servers).partition_count
    try:
        run_work(
            read_as_reader(
                lambda broker: copy.catch_up(path, broker, partition_count, marks_folder(servers)),
                servers,
                name="sql",
                go_on="Start the command again",
            )
        )
        show(copy.answer(path, query), as_csv=as_csv, as_json=as_json)
    except copy.DatabaseFault as fault:
        raise click.ClickException(str(fault)) from fault


def show(rows: Iterator[tuple[Any, ...]], *, as_csv: bool, as_json: bool) -> None:
    """Print rows after the names of their columns. Only a table has to wait for the last row."""
    names = next(rows)
    texts = (_texts(names, row) for row in rows)
    if as_json:
        for row in texts:
            click.echo(msgspec.json.encode(dict(zip(names, row, strict=True))))
    elif as_csv:
        csv.writer(sys.stdout, lineterminator="\n").writerows(chain([names], texts))
    else:
        click.echo(render_table(names, texts))


def _texts(names: Sequence[str], row: Sequence[Any]) -> list[Any]:
    """Return the values of a row. Amounts have the decimals of the currency in it, or else two."""
    currency = str(dict(zip(names, row, strict=True)).get("currency"))
    return [_text(value, DECIMALS.get(currency, 2)) for value in row]


def _text(value: Any, decimals: int) -> Any:
    """Return a value for JSON. Amounts and times have the same form as in the API."""
    match value:
        case Decimal():
            # Columns have four decimals, which hardly any currency needs.
            whole, point, fraction = f"{value:f}".partition(".")
            fraction = fraction.rstrip("0").ljust(decimals, "0")
            return f"{whole}.{fraction}" if point and fraction else whole
        case datetime():
            return value.isoformat(timespec="milliseconds").replace("+00:00", "Z")
        case _:
            return msgspec.to_builtins(value)
