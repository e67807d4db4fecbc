"""`ewallet transfer --file`: make the transfers of a file, and report those that failed."""

import csv
import sys
from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from importlib.util import find_spec
from itertools import count, islice
from pathlib import Path
from typing import Any, Final

import click
import msgspec

from contracts.money import parse_amounts
from ewallet.cli.requests import EXIT_UNKNOWN_OUTCOME, UnknownOutcome, Wallet
from ewallet_client import ArrowTable, AsyncWalletClient
from ewallet_client.errors import describe_problem

_FIELDS: Final = {
    "transaction_id": "transaction_id",
    "from": "from_account_id",
    "to": "to_account_id",
    "amount": "amount",
    "currency": "currency",
    "reference": "reference",
}
"""Columns of a CSV file, each with its field of the API."""
_OPTIONAL: Final = {"reference"}

_PART_ROWS: Final = 20_000
"""Transfers that are in memory at a time: those of a request, if they are a table."""


class Report:
    """The outcomes of a file: how many there are of each, and every transfer without success.

    `unit` is what the file has for each transfer: a line or a row. All are pending at first.
    """

    def __init__(self, unit: str, size: int) -> None:
        self._unit = unit
        self._counts = Counter(completed=0, refused=0, pending=size)
        self._problems: list[dict[str, Any]] = []
        """For each the number in the file, and the outcome of the API."""

    @property
    def exit_code(self) -> int:
        """0 if every transfer was completed, 1 after a refusal, 75 if an outcome is not known."""
        return EXIT_UNKNOWN_OUTCOME if self._counts["pending"] else int(self._counts["refused"] > 0)

    def add(self, number: int, outcome: Mapping[str, Any]) -> None:
        """Count an outcome."""
        self._counts["pending"] -= 1
        self._counts[outcome["status"]] += 1
        if outcome["status"] != "completed":
            self._problems.append({self._unit: number, **outcome})

    def show(self, *, as_json: bool) -> None:
        """Print a line for each transfer without success, and the counts."""
        if as_json:
            click.echo(msgspec.json.encode({**self._counts, "problems": self._problems}))
            return
        for each in self._problems:
            name = each["transaction_id"] or "no id"
            click.echo(f"{self._unit} {each[self._unit]}: {name}: {_reason(each)}")
        click.echo(", ".join(f"{count:,} {status}" for status, count in self._counts.items()))


def _reason(outcome: Mapping[str, Any]) -> str:
    if outcome["status"] == "pending":
        return "The outcome is not known yet. Run the command again."
    return describe_problem(outcome)


_Part = tuple[Collection[int], Iterable[Mapping[str, str]] | ArrowTable]
"""The line or row of each transfer, and the transfers: a part of a file."""


def transfer_file(wallet: Wallet, path: Path, coordination: str | None) -> None:
    """Make the transfers of a file, and end the command with the exit code of the report."""
    read, unit = (_read_parquet, "row") if path.suffix == ".parquet" else (_read_csv, "line")
    # All of it is checked first, so that no wrong line stops it halfway.
    size = sum(len(numbers) for numbers, _ in read(path))
    report = Report(unit, size)

    async def make(client: AsyncWalletClient) -> None:
        for numbers, transfers in read(path):
            rest = iter(numbers)
            async for outcome in client.transfer_many(transfers, coordination=coordination):
                report.add(next(rest), outcome)
            bar.update(len(numbers))

    try:
        with click.progressbar(length=size, label="transfers", file=sys.stderr) as bar:
            wallet.ask(make)
    except KeyboardInterrupt:
        raise UnknownOutcome("Stopped. Run the command again to make all transfers.") from None
    finally:
        report.show(as_json=wallet.as_json)
    sys.exit(report.exit_code)


def _read_parquet(path: Path) -> Iterator[_Part]:
    """Yield the transfers of a Parquet file. Raise UsageError if it is none."""
    try:
        import pyarrow as pa  # noqa: PLC0415 - optional
        from pyarrow import parquet  # noqa: PLC0415
    except ModuleNotFoundError as missing:
        raise click.UsageError(
            "Parquet files need pyarrow. Install it with: pip install pyarrow"
        ) from missing
    rows = count(1)
    try:
        for batch in parquet.ParquetFile(path).iter_batches(_PART_ROWS):
            yield list(islice(rows, len(batch))), batch
    except (pa.ArrowException, OSError) as fault:
        raise click.UsageError(f"{path} is not a Parquet file: {fault}.") from fault


def _read_csv(path: Path) -> Iterator[_Part]:
    """Yield the transfers of a CSV file. Raise UsageError if it is no such file.

    The wallet checks the values.
    """
    with path.open(encoding="utf-8-sig", newline="") as file:  # Excel writes a mark at the start
        reader = csv.reader(file, strict=True)
        try:
            columns = next(reader, [])
            if sorted(columns) not in (sorted(_FIELDS), sorted(_FIELDS.keys() - _OPTIONAL)):
                raise click.UsageError(
                    f"The first line of {path} must name these columns: {','.join(_FIELDS)}. Only"
                    " the last is optional."
                )
            fields = [_FIELDS[column] for column in columns]
            rows = ((reader.line_num, cells) for cells in reader if cells)  # an empty line has none
            while part := dict(islice(rows, _PART_ROWS)):
                if wrong := [line for line, cells in part.items() if len(cells) != len(fields)]:
                    raise click.UsageError(
                        f"Line {wrong[0]} has more or fewer cells than the first line."
                    )
                yield part, _transfers(fields, part.values())
        except (csv.Error, UnicodeDecodeError) as fault:
            raise click.UsageError(
                f"{path} is not CSV in UTF-8, after line {reader.line_num}: {fault}."
            ) from fault


def _transfers(
    fields: Sequence[str], rows: Collection[Sequence[str]]
) -> Iterable[Mapping[str, str]] | ArrowTable:
    """Return many transfers as a table, which takes the wallet half the time.

    Return dicts if there are few, because the import of pyarrow would take longer, or if it is not
    installed. Also return them if an amount is wrong: then the wallet says what is wrong with it.
    """
    if len(rows) == _PART_ROWS and find_spec("pyarrow"):
        columns = dict(zip(fields, zip(*rows, strict=True), strict=True))
        amounts_minor = parse_amounts(columns.pop("amount"), columns["currency"])
        if amounts_minor is not None:
            import pyarrow as pa  # noqa: PLC0415 - optional

            table: ArrowTable = pa.table({**columns, "amount_minor": amounts_minor})
            return table
    # The wallet reads lists much faster without empty references.
    return [{field: cell for field, cell in zip(fields, row, strict=True) if cell} for row in rows]
